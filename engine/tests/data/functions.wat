;; Functions that are costly, faulty or trivial. Most change their first argument in place and return it.
(module
  (memory (export "memory") 4)
  (global $is_damaged (mut i32) (i32.const 0))
  (func (export "tiderace_input") (param i32) (result i32) (i32.const 16))

  (func (export "same") (param i32 i32) (result i32) (local.get 1))

  ;; Multiplies each BIGINT n by 2, in n steps. Traps on 13 and loops for ever on 0. An instance that has failed gives zeros.
  (func (export "slowly") (param $rows i32) (param $n i32) (result i32) (local $at i32) (local $left i64) (local $factor i64)
    (local.set $factor (select (i64.const 0) (i64.const 2) (global.get $is_damaged)))
    (global.set $is_damaged (i32.const 1))
    (local.set $at (i32.load offset=4 (local.get $n)))
    (loop $each_row
      (if (i64.eq (local.tee $left (i64.load (local.get $at))) (i64.const 13)) (then unreachable))
      (loop (br_if 0 (i64.ne (local.tee $left (i64.sub (local.get $left) (i64.const 1))) (i64.const 0))))
      (i64.store (local.get $at) (i64.mul (i64.load (local.get $at)) (local.get $factor)))
      (local.set $at (i32.add (local.get $at) (i32.const 8)))
      (br_if $each_row (local.tee $rows (i32.sub (local.get $rows) (i32.const 1)))))
    (global.set $is_damaged (i32.const 0))
    (local.get $n))

  ;; With dispatch by tail calls, these instructions can each take native stack.
  (func $nothing)
  (func (export "endless") (param i32 i32) (result i32)
    (loop (drop (memory.grow (i32.sub (local.get 0) (i32.const 1)))) (call $nothing) (br 0))
    unreachable)

  (func $recursive (export "recursive") (param i32 i32) (result i32) (call $recursive (local.get 0) (local.get 1)))
  (func (export "greedy") (param i32 i32) (result i32) (memory.grow (i32.const 20)))
  (func (export "null_pointer") (param i32 i32) (result i32) (i32.const 0))
  (func (export "wild_values") (param i32 i32) (result i32) (i32.store offset=4 (local.get 1) (i32.const -1)) (local.get 1))
  (func (export "wild_validity") (param i32 i32) (result i32) (i32.store (local.get 1) (i32.const -1)) (local.get 1))
  (func (export "descending") (param i32 i32) (result i32)
    (i32.store offset=4 (i32.load offset=8 (local.get 1)) (i32.const -1)) (local.get 1))
  (func (export "overlong") (param i32 i32) (result i32)
    (i32.store offset=4 (i32.load offset=8 (local.get 1)) (i32.const 0x7fffffff)) (local.get 1)))
