;; A command that calls a function without parameters so many times. The words in capitals are replaced.
(component
  (import "INTERFACE" (instance $host (export "FUNCTION" (func (result RESULT)))))
  (core func $call (canon lower (func $host "FUNCTION")))
  (core module $main
    (import "host" "call" (func $call (result LOWERED)))
    (func (export "run") (result i32) (local $done i64)
      (loop $again
        (if (i64.lt_u (local.get $done) (i64.const COUNT))
          (then
            (drop (call $call))
            (local.set $done (i64.add (local.get $done) (i64.const 1)))
            (br $again))))
      (i32.const 0)))
  (core instance $main (instantiate $main (with "host" (instance (export "call" (func $call))))))
  (func $run (result (result)) (canon lift (core func $main "run")))
  (instance $command (export "run" (func $run)))
  (export "wasi:cli/run@0.2.0" (instance $command)))
