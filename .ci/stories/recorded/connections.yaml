# Written by `.ci/stories/run record`.
a-switch-of-the-selector-keeps-connections-from-pod:
- - 'client sees: read: still-there'
  - 'client sees: done'
a-switch-of-the-selector-keeps-connections-from-outside:
- - 'client sees: read: still-there'
  - 'client sees: done'
