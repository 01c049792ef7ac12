// Package bench compares Cairn with baselines that are measured in the same run: the network alone,
// the disk and Raft alone, etcd and Apache. `make bench` runs the benchmarks, and README.md
// explains them. They live in the module bench/suite, which keeps their dependencies out of the
// main go.mod.
//
// The benchmarks depend on the server's internals, because they run three servers in one process
// with a no-op pool driver.
package bench
