// Package bench measures Cairn against limits that are probed in the same run: what the network alone takes, what the disk
// and Raft alone take, and what etcd and Apache do. `make bench` runs the benchmarks, and README.md explains them.
// They are in the module bench/suite, which keeps their dependencies out of the main go.mod.
//
// It knows how a server is put together, because it puts three into one process, with a pool driver that does nothing.
package bench
