// SQLite databases of the node, by way of fermyon:spin/sqlite and sampan:sqlite.
#pragma once
#include <stddef.h>
#include <stdint.h>

enum { SQL_INTEGER, SQL_REAL, SQL_TEXT, SQL_BLOB, SQL_NULL };

// A parameter, or a cell of a result. The host relies on the layout of these structures.
struct sql_value {
    uint8_t type;
    union {
        int64_t integer;
        double real;
        // A text in UTF-8, or a blob. In a result, it ends with a zero that `length` does not count.
        struct {
            const char *bytes;
            size_t length;
        };
    };
};

struct sql_result {
    struct {
        char *name;
        size_t length;
    } *columns;
    size_t column_count;
    struct {
        struct sql_value *values;
        size_t count;
    } *rows;
    size_t row_count;
};

struct database {
    uint32_t handle;
};

// These three return NULL, or the text of an error, which is valid until the next call.

// Opens the file LABEL.db in /var/lib/sqlite.
const char *database_open(const char *label, struct database *database);

// Runs one statement with values for its `?`. Unless `result` is NULL, it gets the rows, which the caller frees.
const char *database_execute(struct database database, const char *statement, const struct sql_value *parameters,
                             size_t count, struct sql_result *result);

// The same for a result of any size. `each` gets one part of its rows after the other, and must copy what it keeps.
const char *database_iterate(struct database database, const char *statement, const struct sql_value *parameters,
                             size_t count, void (*each)(const struct sql_result *part, void *context), void *context);

void database_free_result(struct sql_result *result);

// Rolls back an open transaction.
void database_close(struct database database);
