// Package replication transfers snapshots between nodes. A standby's node pulls from the active
// replica's node, over gRPC with mutual TLS. Server runs on the active side, and Client and Watcher
// on the standby side.
//
// A stream consists of an offer (the header), chunks, and a trailer with the length and checksum of
// the uncompressed data. TLS protects the data in transit. The checksum detects any other
// corruption, and a stream without a trailer is never accepted as complete. The drivers define the
// contents of the chunks. Operations have no overall deadline, but all time out when they make no
// progress.
//
// Package replica decides which snapshots to pull, when to pull them and how to apply them. This
// package handles neither leases nor role changes, and reads the replicated state only to authorize
// requests.
package replication
