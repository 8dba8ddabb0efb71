// The interfaces of database/sql/driver.

package sqlite

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"
	"strings"
	"unicode"
)

func init() {
	sql.Register("sqlite", sqliteDriver{})
}

type sqliteDriver struct{}

// Open leaves the node's connection to the first statement. Each of those takes memory, and database/sql opens one for
// every goroutine that waits for its turn.
func (sqliteDriver) Open(label string) (driver.Conn, error) {
	return &connection{label: label, turn: turn{database: turnsOf(label)}}, nil
}

// A connection is also its own transaction.
type connection struct {
	label string
	// handle is 0 until the first statement.
	handle uint32
	turn   turn
}

func (c *connection) Prepare(query string) (driver.Stmt, error) { return statement{c, query}, nil }
func (c *connection) Ping(context.Context) error                { return c.run("SELECT 1") }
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
	if c.handle != 0 {
		hostClose(c.handle)
	}
	c.turn.release()
	return nil
}

func (c *connection) run(query string) error {
	result, err := c.execute(query, nil)
	if err != nil {
		return err
	}
	return result.Close()
}

// execute runs a statement in the connection's turn, which lasts until the end of a transaction.
func (c *connection) execute(query string, arguments []driver.Value) (result *rows, err error) {
	wasInTransaction := c.turn.isHeld
	if err := c.turn.take(); err != nil {
		return nil, err
	}
	if c.handle == 0 {
		if c.handle, err = open(c.label); err != nil {
			c.turn.release()
			return nil, err
		}
	}
	result, err = execute(c.handle, query, arguments)
	isInTransaction := wasInTransaction
	// An error may roll a transaction back.
	if mayControlTransaction(query) || err != nil && wasInTransaction {
		isInTransaction = c.isInTransaction()
	}
	if !isInTransaction {
		c.turn.release()
	}
	// The statement has not run. Outside a transaction, database/sql repeats it on a new connection.
	if errors.Is(err, errInvalidConnection) {
		return nil, driver.ErrBadConn
	}
	return result, err
}

// The interface has no call for this, but transactions do not nest.
func (c *connection) isInTransaction() bool {
	if _, err := execute(c.handle, "BEGIN", nil); err != nil {
		return strings.Contains(err.Error(), "within a transaction")
	}
	_, err := execute(c.handle, "ROLLBACK", nil)
	return err != nil
}

func mayControlTransaction(query string) bool {
	for word := range strings.FieldsFuncSeq(query, func(r rune) bool { return !unicode.IsLetter(r) }) {
		for _, keyword := range [...]string{"BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"} {
			if strings.EqualFold(word, keyword) {
				return true
			}
		}
	}
	return false
}

type statement struct {
	connection *connection
	query      string
}

func (statement) Close() error { return nil }

// NumInput leaves it to SQLite to count the parameters.
func (statement) NumInput() int { return -1 }

func (s statement) Query(arguments []driver.Value) (driver.Rows, error) {
	return s.connection.execute(s.query, arguments)
}

func (s statement) Exec(arguments []driver.Value) (driver.Result, error) {
	unread, err := s.Query(arguments)
	if err != nil {
		return nil, err
	}
	defer unread.Close()
	// This reads no table, so it needs no turn.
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
