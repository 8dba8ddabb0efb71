# Written by `.ci/stories/run record`.
linux-pods-keep-their-services:
- - 'client sees: read: old'
  - 'client sees: connect: succeeds'
  - 'client sees: read: server'
  - 'client sees: resolve: 1 addresses'
  - 'client sees: read: again'
  - 'client sees: connect: succeeds'
  - 'client sees: read: server'
  - 'client sees: done'
