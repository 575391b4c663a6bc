# Tests of bids-by-channel.yaml. No file of events is needed:
#   tiderace test examples
cases:
  - name: bids are counted by channel, and other events are ignored
    given:
      events:
        - {t: 2, auction: 1, bidder: 10, price: 100, channel: Apple, dateTime: 1767268800000}   # 2026-01-01 12:00:00
        - {t: 2, auction: 1, bidder: 10, price: 300, channel: Apple, dateTime: 1767268801000}
        - {t: 2, auction: 1, bidder: 11, price: 50, channel: a shop, dateTime: 1767268802000}
        - {t: 1, auction: 2, dateTime: 1767268803000}
    expect:
      result1:
        - {window_start: 2026-01-01 12:00:00, channel: Apple, bids: 2, bidders: 1, highest: 300, mean: 200}
        - {window_start: 2026-01-01 12:00:00, channel: other, bids: 1, bidders: 1, highest: 50, mean: 50}

  - name: a bid that is too late for its window is dropped
    given:
      events:
        - &bid {t: 2, auction: 1, bidder: 10, price: 100, channel: Apple, dateTime: 1767268800000}
        - {<<: *bid, dateTime: 1767268809000}   # moves the watermark to 12:00:05, and closes the first window
        - {<<: *bid, dateTime: 1767268804000}
    expect:
      result1:
        columns: [window_start, bids]
        ordered: true
        rows:
          - {window_start: 2026-01-01 12:00:00, bids: 1}
          - {window_start: 2026-01-01 12:00:05, bids: 1}
    late: 1
