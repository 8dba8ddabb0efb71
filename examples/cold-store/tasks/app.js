import { sqlite } from "sampan";
import { migrations } from "./migrations.js";

const KEPT_DAYS = 90;
const database = sqlite.open();

function migrate() {
  database.transaction(() => {
    database.execute("CREATE TABLE IF NOT EXISTS migrations (statement TEXT)");
    const [{ done }] = database.execute("SELECT count(*) AS done FROM migrations");
    for (const statement of migrations.slice(done)) {
      database.execute(statement);
      database.execute("INSERT INTO migrations VALUES (?)", [statement]);
    }
  });
  console.log(`the database has ${migrations.length} migrations`);
}

/** The local midnight with which the day `days` before today began. */
function midnight(days) {
  const today = new Date();
  return new Date(today.getFullYear(), today.getMonth(), today.getDate() - days);
}

// It looks at all kept days, because the device may have been off for some nights.
function report() {
  for (let days = 1; days <= KEPT_DAYS; days++) {
    const day = midnight(days).toLocaleDateString("sv-SE");
    database.execute(
      `INSERT OR IGNORE INTO reports (day, readings, coldest, warmest, failing)
       SELECT ?, count(*), min(celsius), max(celsius), max(failing) FROM readings WHERE time >= ? AND time < ? HAVING count(*) > 0`,
      [day, midnight(days).getTime(), midnight(days - 1).getTime()],
    );
  }
  database.execute("DELETE FROM readings WHERE time < ?", [midnight(KEPT_DAYS).getTime()]);
  console.log("the reports are up to date");
}

({ migrate, report })[process.env.TASK]();
