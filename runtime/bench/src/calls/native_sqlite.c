// native_sqlite CALL COUNT SIZE DATABASE: repeats with the machine's SQLite what modules/sdkguest repeats with the node's.
#include <sqlite3.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static sqlite3 *database;
static sqlite3_stmt *statement;

static void check(int code) {
    if (code == SQLITE_OK || code == SQLITE_DONE) return;
    fprintf(stderr, "%s\n", sqlite3_errmsg(database));
    exit(1);
}

static void prepare(const char *path, const char *text) {
    sqlite3_finalize(statement);
    sqlite3_close(database);
    check(sqlite3_open(path, &database));
    check(sqlite3_prepare_v2(database, text, -1, &statement, NULL));
}

// Copies each value, as a program that keeps it would.
static void run(char *value) {
    int code;
    while ((code = sqlite3_step(statement)) == SQLITE_ROW) {
        const void *found = sqlite3_column_blob(statement, 0);
        memcpy(value, found, sqlite3_column_bytes(statement, 0));
    }
    check(code);
    sqlite3_reset(statement);
}

int main(int count, char **arguments) {
    if (count != 5) return 2;
    const char *call = arguments[1], *path = arguments[4];
    int times = atoi(arguments[2]), size = atoi(arguments[3]);
    char *value = calloc(size, 1);
    const char *text = "SELECT value FROM t WHERE key = ?";
    int has_key = !strcmp(call, "open") || !strcmp(call, "query");
    if (!strcmp(call, "scan")) text = "SELECT value, key FROM t";
    if (!strcmp(call, "commit")) text = "INSERT INTO log VALUES (?)";
    if (!strcmp(call, "fill")) {
        remove(path);
        check(sqlite3_open(path, &database));
        check(sqlite3_exec(database, "CREATE TABLE t (key INTEGER PRIMARY KEY, value); CREATE TABLE log (value)", NULL, NULL, NULL));
        text = "INSERT INTO t VALUES ((SELECT count(*) FROM t), ?)";
    }
    prepare(path, text);
    for (int number = 0; number < times; number++) {
        if (!strcmp(call, "open")) prepare(path, text);
        if (has_key) {
            check(sqlite3_bind_int(statement, 1, number % 100));
        } else if (sqlite3_bind_parameter_count(statement)) {
            check(sqlite3_bind_blob(statement, 1, value, size, SQLITE_STATIC));
        }
        run(value);
    }
    return 0;
}
