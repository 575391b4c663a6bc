// The functions of text.wat in C. Build them with clang and lld:
//   clang --target=wasm32 -O2 -nostdlib -Wl,--no-entry -o text.wasm text.c
#include <stdbool.h>
#include <stdint.h>

#define EXPORT(name) __attribute__((export_name(#name))) name

typedef struct {
  uint8_t *validity; // a bit for each row, 0 for NULL; a null pointer if there are no NULLs
  void *values;
  int32_t *offsets; // row i has the values from offsets[i] up to offsets[i + 1]
} Column;

extern char __heap_base;
static uintptr_t next_free;

static void *allocate(uint32_t bytes) {
  uintptr_t start = (next_free + 15) & -16;
  next_free = start + bytes;
  int32_t missing_pages = next_free / 65536 + 1 - __builtin_wasm_memory_size(0);
  if (missing_pages > 0) __builtin_wasm_memory_grow(0, missing_pages);
  return (void *)start;
}

// Runs before each call, so all memory of the previous one is free again.
void *EXPORT(tiderace_input)(uint32_t bytes) {
  next_free = (uintptr_t)&__heap_base;
  return allocate(bytes);
}

// Whether a text is at least 12 digits with a valid Luhn check digit.
static bool luhn(const char *at, const char *end) {
  if (end - at < 12) return false;
  uint32_t sum = 0;
  for (; at < end; at++) {
    uint32_t digit = *at - '0';
    if (digit > 9) return false;
    sum += (end - at) % 2 ? digit : 2 * digit + (digit > 4);
  }
  return sum % 10 == 0;
}

// is_card_number(text STRING) RETURNS BOOLEAN
Column *EXPORT(is_card_number)(int32_t rows, Column *arguments) {
  const char *text = arguments[0].values;
  const int32_t *offsets = arguments[0].offsets;
  bool *values = allocate(rows);
  for (int32_t row = 0; row < rows; row++) values[row] = luhn(text + offsets[row], text + offsets[row + 1]);

  static Column result;
  result = (Column){.validity = arguments[0].validity, .values = values};
  return &result;
}

// words(text STRING) RETURNS TABLE (word STRING, number INT)
Column *EXPORT(words)(int32_t rows, Column *arguments) {
  const char *text = arguments[0].values;
  const int32_t *offsets = arguments[0].offsets;
  int32_t bytes = offsets[rows], letter_count = 0, word_count = 0;
  char *letters = allocate(bytes);
  int32_t *word_ends = allocate(4 * (bytes + 1)), *numbers = allocate(4 * bytes), *row_ends = allocate(4 * (rows + 1));
  word_ends[0] = row_ends[0] = 0;
  for (int32_t row = 0; row < rows; row++) {
    for (int32_t at = offsets[row], number = 0; at < offsets[row + 1]; at++) {
      if (text[at] == ' ') continue;
      if (at == offsets[row] || text[at - 1] == ' ') numbers[word_count++] = ++number;
      letters[letter_count++] = text[at];
      word_ends[word_count] = letter_count;
    }
    row_ends[row + 1] = word_count;
  }

  static Column columns[2], result;
  columns[0] = (Column){.values = letters, .offsets = word_ends};
  columns[1] = (Column){.values = numbers};
  result = (Column){.values = columns, .offsets = row_ends};
  return &result;
}
