export const jobs = { id: "jobs", title: "jobs", open() {} };
