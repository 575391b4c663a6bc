# Tests of card-numbers.sql. In the folder that contains `examples`:
#   tiderace test examples
variables:
  module: examples/functions/text.wat
cases:
  - name: only a number with a valid check digit is reported
    given:
      messages:
        - {id: 242424242424242}
        - {id: 242424242424243}
    expect:
      result1:
        - {id: 242424242424242, number: 3, card: "************4242"}
