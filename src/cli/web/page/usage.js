export const usage = { id: "usage", title: "usage", open() {} };
