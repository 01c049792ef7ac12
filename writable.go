package cairn

import (
	"cmp"
	"maps"
	"strconv"
)

// ReplicationWritable is the replication_type that the API shows for a type with HasWritableReplicas.
// It is never stored: the Replication of such a type is ReplicationSync.
const ReplicationWritable ReplicationType = "writable"

// IsSynchronous reports whether a replication_type of the API means synchronous replication.
func (r ReplicationType) IsSynchronous() bool {
	return r == ReplicationSync || r == ReplicationWritable
}

// WithWritableDefaults returns the extra specs of a type with those that replication_type=writable
// implies. As in Manila, a new share has one replica, and its owner adds the others. A type that asks
// for more replicas or copies is as durable as any synchronous one.
func WithWritableDefaults(specs map[string]string) map[string]string {
	if specs["replication_type"] != string(ReplicationWritable) {
		return specs
	}
	all := maps.Clone(specs)
	all["failover"] = cmp.Or(all["failover"], string(FailoverAuto))
	if cmp.Or(all[SpecMinCopies], "1") == "1" {
		all[SpecDefaultReplicas] = cmp.Or(all[SpecDefaultReplicas], "1")
	}
	// With the usual number of copies, these shares would stop with any of their nodes.
	if n, err := strconv.Atoi(all[SpecDefaultReplicas]); err == nil && n <= DefaultMinCopies {
		all[SpecMinCopies] = cmp.Or(all[SpecMinCopies], "1")
	}
	return all
}
