;; Two functions in WebAssembly's text format, which needs no compiler. text.c has the same in C.
;; A column is three addresses: validity at offset 0, values at 4, offsets at 8.
(module
  (memory (export "memory") 1)
  (global $free (mut i32) (i32.const 0))

  (func $allocate (param $bytes i32) (result i32)
    (local $start i32) (local $missing_pages i32)
    (local.set $start (i32.and (i32.add (global.get $free) (i32.const 15)) (i32.const -16)))
    (global.set $free (i32.add (local.get $start) (local.get $bytes)))
    (local.set $missing_pages (i32.sub (i32.add (i32.shr_u (global.get $free) (i32.const 16)) (i32.const 1)) (memory.size)))
    (if (i32.gt_s (local.get $missing_pages) (i32.const 0))
      (then (drop (memory.grow (local.get $missing_pages)))))
    (local.get $start))

  ;; Runs before each call, so all memory of the previous one is free again.
  (func (export "tiderace_input") (param $bytes i32) (result i32)
    (global.set $free (i32.const 16))
    (call $allocate (local.get $bytes)))

  ;; Fills in the column at $at, and returns it.
  (func $column (param $at i32) (param $validity i32) (param $values i32) (param $offsets i32) (result i32)
    (i32.store (local.get $at) (local.get $validity))
    (i32.store offset=4 (local.get $at) (local.get $values))
    (i32.store offset=8 (local.get $at) (local.get $offsets))
    (local.get $at))

  ;; Room for $count + 1 integers, of which the first is 0.
  (func $integers (param $count i32) (result i32)
    (local $array i32)
    (local.set $array (call $allocate (i32.shl (i32.add (local.get $count) (i32.const 1)) (i32.const 2))))
    (i32.store (local.get $array) (i32.const 0))
    (local.get $array))

  (func $set (param $array i32) (param $index i32) (param $value i32)
    (i32.store (i32.add (local.get $array) (i32.shl (local.get $index) (i32.const 2))) (local.get $value)))

  ;; The address at which a row of a STRING column begins, and the previous one ends.
  (func $start (param $text i32) (param $row i32) (result i32)
    (i32.add
      (i32.load offset=4 (local.get $text))
      (i32.load (i32.add (i32.load offset=8 (local.get $text)) (i32.shl (local.get $row) (i32.const 2))))))

  ;; Whether a text is at least 12 digits with a valid Luhn check digit.
  (func $luhn (param $at i32) (param $end i32) (result i32)
    (local $digit i32) (local $sum i32)
    (if (i32.lt_u (i32.sub (local.get $end) (local.get $at)) (i32.const 12)) (then (return (i32.const 0))))
    (loop $digits
      (local.set $digit (i32.sub (i32.load8_u (local.get $at)) (i32.const 48)))
      (if (i32.gt_u (local.get $digit) (i32.const 9)) (then (return (i32.const 0))))
      ;; Every second digit from the end is doubled, with its carry added.
      (if (i32.eqz (i32.and (i32.sub (local.get $end) (local.get $at)) (i32.const 1)))
        (then (local.set $digit (i32.add (i32.shl (local.get $digit) (i32.const 1)) (i32.gt_u (local.get $digit) (i32.const 4))))))
      (local.set $sum (i32.add (local.get $sum) (local.get $digit)))
      (local.set $at (i32.add (local.get $at) (i32.const 1)))
      (br_if $digits (i32.lt_u (local.get $at) (local.get $end))))
    (i32.eqz (i32.rem_u (local.get $sum) (i32.const 10))))

  ;; is_card_number(text STRING) RETURNS BOOLEAN
  (func (export "is_card_number") (param $rows i32) (param $text i32) (result i32)
    (local $row i32) (local $values i32)
    (local.set $values (call $allocate (local.get $rows)))
    (loop $each_row
      (i32.store8 (i32.add (local.get $values) (local.get $row))
        (call $luhn
          (call $start (local.get $text) (local.get $row))
          (call $start (local.get $text) (i32.add (local.get $row) (i32.const 1)))))
      (local.set $row (i32.add (local.get $row) (i32.const 1)))
      (br_if $each_row (i32.lt_u (local.get $row) (local.get $rows))))
    ;; The result is NULL where the argument is.
    (call $column (call $allocate (i32.const 12)) (i32.load (local.get $text)) (local.get $values) (i32.const 0)))

  ;; words(text STRING) RETURNS TABLE (word STRING, number INT)
  (func (export "words") (param $rows i32) (param $text i32) (result i32)
    (local $row i32) (local $at i32) (local $end i32) (local $bytes i32) (local $in_word i32) (local $number i32)
    (local $letters i32) (local $letter_count i32) (local $word_ends i32) (local $word_count i32)
    (local $numbers i32) (local $row_ends i32) (local $columns i32)
    (local.set $at (call $start (local.get $text) (i32.const 0)))
    (local.set $bytes (i32.sub (call $start (local.get $text) (local.get $rows)) (local.get $at)))
    (local.set $letters (call $allocate (local.get $bytes)))
    (local.set $word_ends (call $integers (local.get $bytes)))
    (local.set $numbers (call $integers (local.get $bytes)))
    (local.set $row_ends (call $integers (local.get $rows)))
    (loop $each_row
      (local.set $row (i32.add (local.get $row) (i32.const 1)))
      (local.set $end (call $start (local.get $text) (local.get $row)))
      (local.set $number (i32.const 0))
      (local.set $in_word (i32.const 0))
      (block $row_done
        (loop $each_byte
          (br_if $row_done (i32.eq (local.get $at) (local.get $end)))
          (if (i32.eq (i32.load8_u (local.get $at)) (i32.const 32))
            (then (local.set $in_word (i32.const 0)))
            (else
              (if (i32.eqz (local.get $in_word))
                (then
                  (local.set $in_word (i32.const 1))
                  (local.set $number (i32.add (local.get $number) (i32.const 1)))
                  (call $set (local.get $numbers) (local.get $word_count) (local.get $number))
                  (local.set $word_count (i32.add (local.get $word_count) (i32.const 1)))))
              (i32.store8 (i32.add (local.get $letters) (local.get $letter_count)) (i32.load8_u (local.get $at)))
              (local.set $letter_count (i32.add (local.get $letter_count) (i32.const 1)))
              (call $set (local.get $word_ends) (local.get $word_count) (local.get $letter_count))))
          (local.set $at (i32.add (local.get $at) (i32.const 1)))
          (br $each_byte)))
      (call $set (local.get $row_ends) (local.get $row) (local.get $word_count))
      (br_if $each_row (i32.lt_u (local.get $row) (local.get $rows))))
    (local.set $columns (call $column (call $allocate (i32.const 24)) (i32.const 0) (local.get $letters) (local.get $word_ends)))
    (drop (call $column (i32.add (local.get $columns) (i32.const 12)) (i32.const 0) (local.get $numbers) (i32.const 0)))
    (call $column (call $allocate (i32.const 12)) (i32.const 0) (local.get $columns) (local.get $row_ends))))
