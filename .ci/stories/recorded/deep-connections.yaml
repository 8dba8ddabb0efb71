# Written by `.ci/stories/run record`.
a-whole-upload-from-pod:
- - 'client sees: read: thanks'
  - 'client sees: read: the end'
  - 'client sees: done'
  - 'server sees: download: 3276800 bytes'
  - 'server sees: done'
a-whole-upload-from-machine:
- - 'client sees: read: thanks'
  - 'client sees: read: the end'
  - 'client sees: done'
  - 'server sees: download: 3276800 bytes'
  - 'server sees: done'
a-whole-upload-from-outside:
- - 'client sees: read: thanks'
  - 'client sees: read: the end'
  - 'client sees: done'
  - 'server sees: download: 3276800 bytes'
  - 'server sees: done'
an-aborted-upload-from-pod:
- - 'client sees: done'
  - 'server sees: read: half'
  - 'server sees: read: fails'
  - 'server sees: done'
an-aborted-upload-from-machine:
- - 'client sees: done'
  - 'server sees: read: half'
  - 'server sees: read: fails'
  - 'server sees: done'
an-aborted-upload-from-outside:
- - 'client sees: done'
  - 'server sees: read: half'
  - 'server sees: read: fails'
  - 'server sees: done'
an-aborted-download-from-pod:
- - 'client sees: read: half'
  - 'client sees: read: fails'
  - 'client sees: done'
  - 'server sees: done'
an-aborted-download-from-machine:
- - 'client sees: read: half'
  - 'client sees: read: fails'
  - 'client sees: done'
  - 'server sees: done'
an-aborted-download-from-outside:
- - 'client sees: read: half'
  - 'client sees: read: fails'
  - 'client sees: done'
  - 'server sees: done'
an-early-response-from-pod:
- - 'client sees: upload: fails'
  - 'client sees: read: 413'
  - 'client sees: done'
  - 'server sees: done'
an-early-response-from-machine:
- - 'client sees: upload: fails'
  - 'client sees: read: 413'
  - 'client sees: done'
  - 'server sees: done'
an-early-response-from-outside:
- - 'client sees: upload: fails'
  - 'client sees: read: 413'
  - 'client sees: done'
  - 'server sees: done'
nothing-listens-from-pod:
- - 'client sees: connect: refused'
  - 'client sees: done'
nothing-listens-from-machine:
- - 'client sees: connect: refused'
  - 'client sees: done'
nothing-listens-from-outside:
- - 'client sees: connect: refused'
  - 'client sees: done'
a-service-loses-its-endpoints-from-pod:
- - 'client sees: read: still-there'
  - 'client sees: done'
a-service-loses-its-endpoints-from-machine:
- - 'client sees: read: still-there'
  - 'client sees: done'
a-service-loses-its-endpoints-from-outside:
- - 'client sees: read: still-there'
  - 'client sees: done'
a-service-is-deleted-from-pod:
- - 'client sees: read: still-there'
  - 'client sees: done'
a-service-is-deleted-from-machine:
- - 'client sees: read: still-there'
  - 'client sees: done'
a-service-is-deleted-from-outside:
- - 'client sees: read: still-there'
  - 'client sees: done'
the-address-of-a-client-from-pod:
- - 'client sees: done'
  - 'server sees: recognise: the client''s address'
  - 'server sees: done'
the-address-of-a-client-from-outside:
- - 'client sees: done'
  - 'server sees: recognise: another address'
  - 'server sees: done'
a-pod-calls-itself:
- - 'client sees: connect: succeeds'
  - 'client sees: read: client'
  - 'client sees: done'
an-aborted-upload-to-a-device-from-pod:
- - 'client sees: done'
  - 'server sees: read: half'
  - 'server sees: read: fails'
  - 'server sees: done'
an-aborted-upload-to-a-device-from-machine:
- - 'client sees: done'
  - 'server sees: read: half'
  - 'server sees: read: fails'
  - 'server sees: done'
an-aborted-upload-to-a-device-from-outside:
- - 'client sees: done'
  - 'server sees: read: half'
  - 'server sees: read: fails'
  - 'server sees: done'
a-download-that-a-device-aborts-from-pod:
- - 'client sees: read: half'
  - 'client sees: read: fails'
  - 'client sees: done'
  - 'server sees: done'
a-download-that-a-device-aborts-from-machine:
- - 'client sees: read: half'
  - 'client sees: read: fails'
  - 'client sees: done'
  - 'server sees: done'
a-download-that-a-device-aborts-from-outside:
- - 'client sees: read: half'
  - 'client sees: read: fails'
  - 'client sees: done'
  - 'server sees: done'
a-device-with-a-node-name-from-pod:
- - 'client sees: done'
a-device-with-a-node-name-from-machine:
- - 'client sees: done'
a-pod-in-the-hosts-network:
- - 'client sees: done'
a-late-datagram-from-pod:
- - 'client sees: udp-read: value'
  - 'client sees: done'
  - 'server sees: done'
a-late-datagram-from-machine:
- - 'client sees: udp-read: value'
  - 'client sees: done'
  - 'server sees: done'
a-late-datagram-from-outside:
- - 'client sees: udp-read: value'
  - 'client sees: done'
  - 'server sees: done'
a-burst-of-datagrams-from-pod:
- - 'client sees: done'
  - 'server sees: udp-count: 200'
  - 'server sees: done'
a-burst-of-datagrams-from-machine:
- - 'client sees: done'
  - 'server sees: udp-count: 200'
  - 'server sees: done'
a-burst-of-datagrams-from-outside:
- - 'client sees: done'
  - 'server sees: udp-count: 200'
  - 'server sees: done'
the-address-of-a-sender-from-pod:
- - 'client sees: done'
  - 'server sees: udp-recognise: the client''s address'
  - 'server sees: done'
the-address-of-a-sender-from-outside:
- - 'client sees: done'
  - 'server sees: udp-recognise: another address'
  - 'server sees: done'
a-sender-follows-the-selector-from-pod:
- - 'client sees: done'
a-sender-follows-the-selector-from-machine:
- - 'client sees: done'
a-sender-follows-the-selector-from-outside:
- - 'client sees: done'
a-closed-udp-port-from-pod:
- - 'client sees: udp-read: refused'
  - 'client sees: done'
a-closed-udp-port-from-machine:
- - 'client sees: udp-read: refused'
  - 'client sees: done'
a-closed-udp-port-from-outside:
- - 'client sees: udp-read: refused'
  - 'client sees: done'
a-dead-device-from-machine:
- - 'client sees: read: fails'
  - 'client sees: done'
a-dead-device-from-outside:
- - 'client sees: read: fails'
  - 'client sees: done'
a-client-that-pauses-from-pod:
- - 'client sees: download: 32768000 bytes'
  - 'client sees: done'
  - 'server sees: done'
a-client-that-pauses-from-machine:
- - 'client sees: download: 32768000 bytes'
  - 'client sees: done'
  - 'server sees: done'
a-client-that-pauses-from-outside:
- - 'client sees: download: 32768000 bytes'
  - 'client sees: done'
  - 'server sees: done'
a-client-out-of-reach-from-outside:
- - 'client sees: read: news'
  - 'client sees: done'
  - 'server sees: read: back'
  - 'server sees: done'
