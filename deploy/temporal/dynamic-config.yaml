# The server reloads this file every 60 seconds.

# The PostgreSQL schema limits IDs to 255 characters; the server's default limit is 1000.
limit.maxIDLength:
  - value: 255

# By default, each history shard polls for tasks at most 20 times per second, which slows down short sagas.
history.transferProcessorMaxPollRPS:
  - value: 2000
history.timerProcessorMaxPollRPS:
  - value: 2000
history.visibilityProcessorMaxPollRPS:
  - value: 2000
