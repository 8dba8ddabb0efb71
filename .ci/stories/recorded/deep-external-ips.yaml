# Written by `.ci/stories/run record`.
an-external-ip-that-is-routed-to-the-node-from-outside:
- - 'client sees: done'
