// Package systemtest tests clusters of real server processes through the real command line, API and
// WebDAV: bad input, kill -9, stopped and hung processes, full disks and lost quorums. The package
// contains only tests. `make system` runs them, and `go test -short` skips them. Linux only.
//
// The tests use only information that an operator can see: configuration, exit codes, responses,
// logs and the contents of pools.
//
// Clock skew is not tested here, because the wall clock of a single process cannot be shifted (time
// namespaces shift only monotonic clocks). Package cluster tests it with a fake clock.
package systemtest
