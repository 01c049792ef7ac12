// Package cairn defines the data model that all other packages share: shares, replicas, snapshots,
// access rules, pools, nodes, share types, tasks, quotas and events. It also defines the legal
// status transitions and the sentinel errors.
//
// A Share is a file share or a block volume. Its data is stored in one or more replicas, each in a
// Pool on a Node. The active Replica accepts writes, and standby replicas receive sync points
// (internal snapshots) from it. A Replica records its desired state in Want and its observed state
// in Have. A Task records an operation that continues after its request has been committed.
//
// The package imports only the standard library, and does not depend on Raft, drivers, gRPC or the
// file system. Most types are rows: plain records in the tables of the replicated state machine
// (package fsm). Callers must not modify a row that fsm returns. The struct tag since:"N" marks a
// field that command version N added.
//
// Times are Unix nanoseconds (int64), because rows are replicated byte for byte. Sizes are in
// bytes.
package cairn
