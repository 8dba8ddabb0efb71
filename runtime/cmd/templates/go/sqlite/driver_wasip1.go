// The interfaces of database/sql/driver.

package sqlite

import (
	"database/sql"
	"database/sql/driver"
	"io"
)

func init() {
	sql.Register("sqlite", sqliteDriver{})
}

type sqliteDriver struct{}

func (sqliteDriver) Open(label string) (driver.Conn, error) {
	handle, err := open(label)
	if err != nil {
		return nil, err
	}
	return &connection{handle}, nil
}

// A connection is also its own transaction.
type connection struct{ handle uint32 }

func (c *connection) Prepare(query string) (driver.Stmt, error) { return statement{c, query}, nil }
func (c *connection) Begin() (driver.Tx, error)                 { return c, c.run("BEGIN") }
func (c *connection) Rollback() error                           { return c.run("ROLLBACK") }

func (c *connection) Commit() error {
	err := c.run("COMMIT")
	if err != nil {
		// SQLite may keep the transaction open, but database/sql hands the connection to its next user.
		_ = c.Rollback()
	}
	return err
}

func (c *connection) Close() error {
	hostClose(c.handle)
	return nil
}

func (c *connection) run(query string) error {
	result, err := execute(c.handle, query, nil)
	if err != nil {
		return err
	}
	return result.Close()
}

type statement struct {
	connection *connection
	query      string
}

func (statement) Close() error { return nil }

// NumInput leaves it to SQLite to count the parameters.
func (statement) NumInput() int { return -1 }

func (s statement) Query(arguments []driver.Value) (driver.Rows, error) {
	return execute(s.connection.handle, s.query, arguments)
}

func (s statement) Exec(arguments []driver.Value) (driver.Result, error) {
	unread, err := s.Query(arguments)
	if err != nil {
		return nil, err
	}
	defer unread.Close()
	counts, err := execute(s.connection.handle, "SELECT last_insert_rowid(), changes()", nil)
	if err != nil {
		return nil, err
	}
	return result{counts.remaining[0][0].(int64), counts.remaining[0][1].(int64)}, nil
}

type result struct{ lastID, changes int64 }

func (r result) LastInsertId() (int64, error) { return r.lastID, nil }
func (r result) RowsAffected() (int64, error) { return r.changes, nil }

type rows struct {
	columns   []string
	remaining [][]driver.Value
	// The cursor has the rows after those.
	hasCursor bool
	cursor    uint32
}

func (r *rows) Columns() []string { return r.columns }

func (r *rows) Close() error {
	if r.hasCursor {
		hostCloseCursor(r.cursor)
		r.hasCursor = false
	}
	return nil
}

func (r *rows) Next(row []driver.Value) (err error) {
	if len(r.remaining) == 0 && r.hasCursor {
		if r.remaining, err = nextRows(r.cursor); err != nil {
			return err
		}
	}
	if len(r.remaining) == 0 {
		return io.EOF
	}
	copy(row, r.remaining[0])
	r.remaining = r.remaining[1:]
	return nil
}
