// Package notes is the application that all templates share.
package notes

import (
	"bytes"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/google/uuid"

	_ "my-app/support/sqlite"
)

var db = Must(sql.Open("sqlite", "default"))

func Must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func Relay(url string, note []byte) ([]byte, error) {
	request := Must(http.NewRequest("POST", url, bytes.NewReader(note)))
	request.Header.Set("X-Note", "yes")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, errors.New(response.Status)
	}
	return io.ReadAll(response.Body)
}

func Process(note []byte) []byte {
	id := uuid.NewString()
	Must(db.Exec("CREATE TABLE IF NOT EXISTS notes (body, title, size, weight, absent)"))
	rowID := Must(Must(db.Exec("INSERT INTO notes VALUES (?, ?, ?, ?, ?)", note, id, -1<<40, 0.5, nil)).LastInsertId())
	transaction := Must(db.Begin())
	Must(transaction.Exec("DELETE FROM notes"))
	Must(0, transaction.Rollback())
	var body []byte
	var title, size, weight, absent any
	Must(0, db.QueryRow("SELECT * FROM notes WHERE rowid = ?", rowID).Scan(&body, &title, &size, &weight, &absent))
	if title != id || size != int64(-1<<40) || weight != 0.5 || absent != nil {
		panic("wrong row")
	}
	last := 0
	for many := Must(db.Query("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 40000) SELECT i FROM n")); many.Next(); {
		Must(0, many.Scan(&last))
	}
	if last != 40000 {
		panic("a large result lacks rows")
	}
	if _, err := db.Query("SELECT * FROM missing"); !strings.Contains(fmt.Sprint(err), "no such table") {
		panic("a missing table is no error")
	}
	return Must(Relay(os.Getenv("UPSTREAM"), body))
}

func Count() (count int) {
	Must(0, db.QueryRow("SELECT count(*) FROM notes").Scan(&count))
	return count
}
