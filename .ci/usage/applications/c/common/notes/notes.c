// An optimised build of zig would leave out the assertions.
#undef NDEBUG
#include "notes.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "support/database.h"
#include "utstring.h"

static void count_rows(const struct sql_result *part, void *total) {
    *(size_t *)total += part->row_count;
}

const char *notes_relay(const char *url, const char *note, size_t length, struct fetch_response *response) {
    const char *headers[] = {"X-Note", "yes", NULL};
    const char *error = fetch(&(struct fetch_request){url, "POST", headers, note, length, 60}, response);
    if (error) return error;
    assert(response->status == 200 && !strcmp(response->headers[0], "server"));
    return NULL;
}

struct fetch_response notes_process(const char *note, size_t length) {
    UT_string *title;
    utstring_new(title);
    utstring_printf(title, "note %d", 1);
    struct sql_value values[] = {
        {SQL_BLOB, .bytes = note, .length = length},
        {SQL_TEXT, .bytes = utstring_body(title), .length = utstring_len(title)},
        {SQL_INTEGER, .integer = -(1LL << 40)},
        {SQL_REAL, .real = 0.5},
        {SQL_NULL},
    };
    struct database database;
    struct sql_result result;
    assert(!database_open("default", &database));
    assert(!database_execute(database, "CREATE TABLE IF NOT EXISTS notes (body, title, size, weight, absent)", NULL, 0, NULL));
    assert(!database_execute(database, "INSERT INTO notes VALUES (?, ?, ?, ?, ?)", values, 5, NULL));
    assert(!database_execute(database, "SELECT * FROM notes WHERE rowid = last_insert_rowid()", NULL, 0, &result));
    assert(strstr(database_execute(database, "SELECT * FROM missing", NULL, 0, NULL), "no such table"));
    size_t rows = 0;
    const char *many = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 40000) SELECT i FROM n";
    assert(!database_iterate(database, many, NULL, 0, count_rows, &rows) && rows == 40000);
    database_close(database);
    struct sql_value *row = result.rows[0].values;
    assert(result.row_count == 1 && !strcmp(result.columns[4].name, "absent") && !strcmp(row[1].bytes, "note 1"));
    assert(row[2].integer == -(1LL << 40) && row[3].real == 0.5 && row[4].type == SQL_NULL);
    struct fetch_response response;
    assert(!notes_relay(getenv("UPSTREAM"), row[0].bytes, row[0].length, &response));
    database_free_result(&result);
    utstring_free(title);
    return response;
}

long notes_count(void) {
    struct database database;
    struct sql_result result;
    assert(!database_open("default", &database));
    assert(!database_execute(database, "SELECT count(*) FROM notes", NULL, 0, &result));
    return result.rows[0].values[0].integer;
}
