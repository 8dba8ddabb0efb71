// Each statement runs once, in this order. Add new ones at the end, and never change one that a device has run.
export const migrations = [
  "CREATE TABLE readings (time INTEGER NOT NULL, celsius REAL NOT NULL, amperes REAL NOT NULL, failing REAL)",
  "CREATE INDEX readings_by_time ON readings (time)",
  "CREATE TABLE reports (day TEXT PRIMARY KEY, readings INTEGER, coldest REAL, warmest REAL, failing REAL)",
];
