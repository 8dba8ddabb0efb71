#include "database.h"

#include "abi.h"

#define SQLITE(function) IMPORT("fermyon:spin/sqlite@2.0.0", function)
#define STREAMING(function) IMPORT("sampan:sqlite/streaming@0.1.0", function)

// The result of any function of the host.
struct outcome {
    uint8_t has_failed;
    union {
        uint32_t handle;
        struct {
            struct sql_result rows;
            uint8_t has_cursor;
            uint32_t cursor;
        };
        struct list page;
        struct variant error;
    };
};

SQLITE("[static]connection.open") void host_connection_open(const char *, size_t, struct outcome *);
SQLITE("[method]connection.execute")
void host_connection_execute(uint32_t, const char *, size_t, const struct sql_value *, size_t, struct outcome *);
SQLITE("[resource-drop]connection") void host_drop_connection(uint32_t);
STREAMING("query") void host_query(uint32_t, const char *, size_t, const struct sql_value *, size_t, uint64_t, struct outcome *);
STREAMING("[method]cursor.next") void host_cursor_next(uint32_t, struct outcome *);
STREAMING("[resource-drop]cursor") void host_drop_cursor(uint32_t);

static const char *error_text(struct variant error) {
    // The cases of the interface's variant; the next one holds a message.
    static const char *const CASES[] = {"no such database", "access denied", "invalid connection", "the database is full"};
    static char *message;
    if (error.tag < sizeof CASES / sizeof *CASES) return CASES[error.tag];
    free(message);
    message = error.list.bytes;
    return message;
}

const char *database_open(const char *label, struct database *database) {
    struct outcome outcome;
    host_connection_open(label, strlen(label), &outcome);
    if (outcome.has_failed) return error_text(outcome.error);
    database->handle = outcome.handle;
    return NULL;
}

const char *database_execute(struct database database, const char *statement, const struct sql_value *parameters,
                             size_t count, struct sql_result *result) {
    struct outcome outcome;
    host_connection_execute(database.handle, statement, strlen(statement), parameters, count, &outcome);
    if (outcome.has_failed) {
        if (result) *result = (struct sql_result){0};
        return error_text(outcome.error);
    }
    if (result) {
        *result = outcome.rows;
    } else {
        database_free_result(&outcome.rows);
    }
    return NULL;
}

static void free_rows(struct sql_result *result) {
    for (size_t row = 0; row < result->row_count; row++) {
        struct sql_value *values = result->rows[row].values;
        for (size_t at = 0; at < result->rows[row].count; at++) {
            if (values[at].type == SQL_TEXT || values[at].type == SQL_BLOB) free((void *)values[at].bytes);
        }
        free(values);
    }
    free(result->rows);
    result->rows = NULL;
    result->row_count = 0;
}

const char *database_iterate(struct database database, const char *statement, const struct sql_value *parameters,
                             size_t count, void (*each)(const struct sql_result *part, void *context), void *context) {
    struct outcome first, next = {0};
    host_query(database.handle, statement, strlen(statement), parameters, count, UINT64_MAX, &first);
    if (first.has_failed) return error_text(first.error);
    struct sql_result *part = &first.rows;
    while (part->row_count > 0) {
        each(part, context);
        free_rows(part);
        if (!first.has_cursor) break;
        host_cursor_next(first.cursor, &next);
        if (next.has_failed) break;
        part->rows = (void *)next.page.bytes;
        part->row_count = next.page.length;
    }
    if (first.has_cursor) host_drop_cursor(first.cursor);
    database_free_result(part);
    return next.has_failed ? error_text(next.error) : NULL;
}

void database_free_result(struct sql_result *result) {
    for (size_t column = 0; column < result->column_count; column++) free(result->columns[column].name);
    free(result->columns);
    free_rows(result);
    *result = (struct sql_result){0};
}

void database_close(struct database database) {
    host_drop_connection(database.handle);
}
