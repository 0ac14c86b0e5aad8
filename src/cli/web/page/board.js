export const board = { id: "board", title: "board", open() {} };
