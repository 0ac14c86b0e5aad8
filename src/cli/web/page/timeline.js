export const timeline = { id: "timeline", title: "timeline", open() {} };
