//! Guests with ordinary programming mistakes.

use super::{component, core, handler, tcp_p2};

/// Takes and fills a mebibyte after the other, for ever.
pub(crate) fn leaks_memory() -> String {
    let fill = "(memory.fill (i32.shl (memory.grow (i32.const 16)) (i32.const 16)) (i32.const 1) (i32.const 0x100000))";
    core("", &format!("(loop {fill} (br 0))"))
}

/// Creates header sets of 60 kB, which the host keeps, and never drops them. Its own memory stays at one page.
pub(crate) fn leaks_headers() -> String {
    component(
        r#"(import "wasi:http/types@0.2.0" (instance $types
             (type $errors (variant (case "invalid-syntax") (case "forbidden") (case "immutable")))
             (export "header-error" (type $error (eq $errors)))
             (export "fields" (type $fields (sub resource)))
             (export "[constructor]fields" (func (result (own $fields))))
             (export "[method]fields.append" (func (param "self" (borrow $fields)) (param "name" string)
               (param "value" (list u8)) (result (result (error $error)))))))
           (core module $memory-module (memory (export "memory") 1))
           (core instance $memory (instantiate $memory-module))
           (alias core export $memory "memory" (core memory $mem))
           (core func $new (canon lower (func $types "[constructor]fields")))
           (core func $append (canon lower (func $types "[method]fields.append") (memory $mem)))"#,
        r#"(import "h" "memory" (memory 1))
           (import "h" "new" (func $new (result i32)))
           (import "h" "append" (func $append (param i32 i32 i32 i32 i32 i32)))
           (func (export "run") (result i32)
             (memory.fill (i32.const 16) (i32.const 97) (i32.const 60000))
             (loop
               (call $append (call $new) (i32.const 16) (i32.const 1) (i32.const 16) (i32.const 60000) (i32.const 0))
               (br_if 0 (i32.eqz (i32.load8_u (i32.const 0)))))
             (i32.const 1))"#,
        r#"(with "h" (instance
             (export "memory" (memory $mem)) (export "new" (func $new)) (export "append" (func $append))))"#,
    )
}

/// Creates sockets and never closes them. After the first error it does `then`, and exits with 100 plus the error code.
pub(crate) fn leaks_sockets(then: &str) -> String {
    tcp_p2(
        "start-bind",
        &format!(
            r#"(func (export "run") (result i32)
                 (loop (call $create (i32.const 0) (i32.const 0)) (br_if 0 (i32.eqz (i32.load8_u (i32.const 0)))))
                 {then} (call $check) (i32.const 0))"#
        ),
    )
}

/// Opens a file again and again with preview 1, and exits with the first error's number.
pub(crate) fn leaks_files() -> String {
    core(
        "f",
        "(local $error i32)
         (loop
           (local.set $error (call $open (i32.const 3) (i32.const 0) (i32.const 1024) (i32.const 1) (i32.const 1)
             (i64.const 64) (i64.const 0) (i32.const 0) (i32.const 16)))
           (br_if 0 (i32.eqz (local.get $error))))
         (call $exit (local.get $error))",
    )
}

/// Writes 40 MiB to the file `f` in the directory with this descriptor, 64 KiB at a time.
pub(crate) fn fills_a_file(directory: u32) -> String {
    core(
        "f",
        &format!(
            "(local $n i32)
             (drop (call $open (i32.const {directory}) (i32.const 0) (i32.const 1024) (i32.const 1) (i32.const 1)
               (i64.const 64) (i64.const 0) (i32.const 0) (i32.const 16)))
             (loop
               (call $print (i32.load (i32.const 16)) (i32.const 65536) (i32.const 65536))
               (br_if 0 (i32.ne (local.tee $n (i32.add (local.get $n) (i32.const 1))) (i32.const 640))))"
        ),
    )
}

/// Creates a file in its first volume, deletes it, writes 64 KiB to it so many `times`, and spins.
pub(crate) fn fills_a_deleted_file(times: u32) -> String {
    let start = format!(
        "(local $n i32)
         (drop (call $open (i32.const 4) (i32.const 0) (i32.const 1024) (i32.const 1) (i32.const 1)
           (i64.const 64) (i64.const 0) (i32.const 0) (i32.const 16)))
         (drop (call $unlink (i32.const 4) (i32.const 1024) (i32.const 1)))
         (loop
           (call $print (i32.load (i32.const 16)) (i32.const 65536) (i32.const 65536))
           (br_if 0 (i32.ne (local.tee $n (i32.add (local.get $n) (i32.const 1))) (i32.const {times}))))
         (loop (br 0))"
    );
    let unlink = r#"(import "wasi_snapshot_preview1" "path_unlink_file" (func $unlink (param i32 i32 i32) (result i32)))"#;
    core("f", &start).replacen("(module", &format!("(module {unlink}"), 1)
}

/// A handler that needs `mebibytes` of memory for a request, and responds after `millis`.
pub(crate) fn slow_handler(mebibytes: u32, millis: u64) -> String {
    handler(&format!(
        "(if (i32.eq (local.get $n) (i32.const 1)) (then (drop (memory.grow (i32.const {})))))
         (call $sleep (i64.const {millis})) (call $answer (local.get $out) (i32.const 200))",
        mebibytes * 16
    ))
}
