/* Included before each file of QuickJS. Its check against deep recursion measures the stack in linear memory, which a
 * function uses only if it takes the address of a variable. JSON.parse does not, and would overflow the node's own stack,
 * which ends the container. With these lines, each function that checks also has a frame. */
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct JSRuntime;
static inline __attribute__((always_inline)) uintptr_t js_get_stack_pointer(void);
static inline __attribute__((always_inline)) bool js_check_stack_overflow(struct JSRuntime *, size_t);
#define __builtin_frame_address(level) __builtin_alloca(64)

/* The parser checks outside of its recursion. Without optimisation, these keep their variables in linear memory. */
struct JSParseState;
static __attribute__((optnone, noinline, unused)) int js_parse_expr_binary(struct JSParseState *, int, int);
static __attribute__((optnone, noinline, unused)) int js_parse_unary(struct JSParseState *, int);
