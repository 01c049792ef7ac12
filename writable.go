package cairn

import (
	"cmp"
	"maps"
)

// ReplicationWritable is the replication_type that the API shows for a type with HasWritableReplicas.
// It is never stored: the Replication of such a type is ReplicationSync.
const ReplicationWritable ReplicationType = "writable"

// IsSynchronous reports whether a replication_type of the API means synchronous replication.
func (r ReplicationType) IsSynchronous() bool {
	return r == ReplicationSync || r == ReplicationWritable
}

// WithWritableDefaults returns the extra specs of a type with those that replication_type=writable
// implies. As in Manila, a new share has one replica, and its owner adds the others.
func WithWritableDefaults(specs map[string]string) map[string]string {
	if specs["replication_type"] != string(ReplicationWritable) {
		return specs
	}
	all := maps.Clone(specs)
	for key, value := range map[string]string{"failover": string(FailoverAuto), SpecDefaultReplicas: "1", SpecMinCopies: "1"} {
		all[key] = cmp.Or(all[key], value)
	}
	return all
}
