// PostgreSQL and Redis through their usual drivers, and the node's SQLite.

package main

import (
	"crypto/tls"
	"database/sql"
	"errors"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/gomodule/redigo/redis"
	_ "github.com/jackc/pgx/v4/stdlib"

	_ "my-app/support/sqlite"
)

// Programs also dial and wait before main begins.
func init() {
	for {
		if connection, err := net.Dial("tcp", net.JoinHostPort(os.Getenv("MACHINE"), "6379")); err == nil {
			connection.Close()
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// atOnce calls work in so many goroutines.
func atOnce(count int, work func(int) error) (err error) {
	results := make(chan error)
	for number := range count {
		go func() { results <- work(number) }()
	}
	for range count {
		err = errors.Join(err, <-results)
	}
	return err
}

func addDatabases() {
	machine := os.Getenv("MACHINE")
	respond("/postgres", func(r *http.Request) (any, error) {
		db := must(sql.Open("pgx", "user=postgres sslmode=verify-ca host="+machine+" password="+r.FormValue("password")))
		defer db.Close()
		var answer int
		var day time.Time
		var isEncrypted bool
		err := db.QueryRow("SELECT 6 * $1, date '2026-03-01', ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()", 7).Scan(&answer, &day, &isEncrypted)
		if err != nil {
			// The rest of the message has the host's name.
			return nil, errors.Unwrap(err)
		}
		// The first query waits until the second one has released its lock, so both must be in progress together.
		holder := must(db.Begin())
		must(holder.Exec("SELECT pg_advisory_xact_lock(1)"))
		time.AfterFunc(100*time.Millisecond, func() { holder.Rollback() })
		_, err = db.Exec("SELECT pg_advisory_xact_lock(1)")
		return []any{answer, day, isEncrypted}, err
	})

	pool := &redis.Pool{MaxIdle: 2, Dial: func() (redis.Conn, error) {
		settings := redis.DialTLSConfig(&tls.Config{ServerName: "127.0.0.1"})
		return redis.Dial("tcp", net.JoinHostPort(machine, "6380"), redis.DialUseTLS(true), settings, redis.DialPassword("secret"))
	}}
	do := func(command string, arguments ...any) (any, error) {
		connection := pool.Get()
		defer connection.Close()
		return connection.Do(command, arguments...)
	}
	respond("/redis", func(*http.Request) (any, error) {
		must(do("DEL", "count"))
		time.AfterFunc(100*time.Millisecond, func() { do("RPUSH", "queue", "pushed") })
		popped := must(redis.Strings(do("BLPOP", "queue", 10)))
		err := atOnce(20, func(int) error {
			_, err := do("INCR", "count")
			return err
		})
		return []any{popped, must(redis.Int(do("GET", "count")))}, err
	})

	respond("/sqlite/recovery", func(*http.Request) (any, error) {
		db := must(sql.Open("sqlite", "default"))
		defer db.Close()
		var length int
		if db.QueryRow("SELECT length(randomblob(100000000))").Scan(&length) == nil {
			return nil, errors.New("the statement has not exceeded the memory limit")
		}
		return &length, db.QueryRow("SELECT 7").Scan(&length)
	})

	respond("/sqlite", func(r *http.Request) (any, error) {
		db := must(sql.Open("sqlite", "default"))
		defer db.Close()
		must(db.Exec("CREATE TABLE IF NOT EXISTS visits (number)"))
		// Each transaction lets the other goroutines run in its middle.
		err := atOnce(30, func(number int) error {
			connection := must(db.Conn(r.Context()))
			defer connection.Close()
			statements := [][]string{{"BEGIN", "COMMIT"}, {"savepoint a", "release a"}, {"SELECT 1", "SELECT 'end'"}}[number%3]
			must(connection.ExecContext(r.Context(), statements[0]))
			must(connection.ExecContext(r.Context(), "INSERT INTO visits VALUES (?)", number))
			time.Sleep(time.Millisecond)
			_, err := connection.ExecContext(r.Context(), statements[1])
			return err
		})
		var count int
		return &count, errors.Join(err, db.QueryRow("SELECT count(*) FROM visits").Scan(&count))
	})
}
