// Package sqlite is the driver "sqlite" of database/sql, for the node's databases:
//
//	db, err := sql.Open("sqlite", "default") // the file default.db in /var/lib/sqlite
//
// During a transaction, the statements of other connections wait for up to 30 seconds. A time.Time is stored as a string
// in the format of RFC 3339. On other platforms than WebAssembly the package does nothing, and a test can register
// another driver.
package sqlite
