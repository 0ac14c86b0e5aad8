export const nodes = { id: "nodes", title: "nodes", open() {} };
