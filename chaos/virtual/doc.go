// Package virtual runs whole clusters in virtual time under testing/synctest, so that hours pass in
// seconds. The nodes run the server's own assembly (package internal/assembly), with in-memory
// pools. An in-memory network delays, drops, reorders and partitions traffic. Processes crash,
// pause and restart, disks hang or fill up, and wall clocks jump. Clusters also lose their data
// directories, and continue from an outdated node or backup.
//
// Synchronous volumes use the real mirror and NBD server on sparse files. These files have no I/O
// errors and lose no unflushed writes; package internal/block/mirror simulates those faults.
//
// A seed determines the cluster, its users and its faults, but not goroutine scheduling. The same
// seed therefore gives a similar history, not an identical one. `make replay-virtual` comes much
// closer. Package actors/sim has fully deterministic simulations.
//
// All configurable timings of the product are multiplied by the same factor, which preserves their
// ratios. An hour here is an hour of that slower cluster.
package virtual
