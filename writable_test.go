package cairn

import (
	"maps"
	"testing"
)

func TestWritableDefaults(t *testing.T) {
	for name, tc := range map[string]struct {
		specs               map[string]string
		replicas, minCopies int
	}{
		"as in Manila":   {nil, 1, 1},
		"one copy":       {map[string]string{SpecMinCopies: "1"}, 1, 1},
		"two copies":     {map[string]string{SpecMinCopies: "2"}, 3, 2},
		"two replicas":   {map[string]string{SpecDefaultReplicas: "2"}, 2, 1},
		"three replicas": {map[string]string{SpecDefaultReplicas: "3"}, 3, 2},
		"both":           {map[string]string{SpecDefaultReplicas: "3", SpecMinCopies: "1"}, 3, 1},
	} {
		t.Run(name, func(t *testing.T) {
			specs := map[string]string{"replication_type": string(ReplicationWritable)}
			maps.Copy(specs, tc.specs)
			row := ShareType{Replication: ReplicationSync, Specs: WithWritableDefaults(specs)}
			if minCopies, err := row.MinCopies(); err != nil || minCopies != tc.minCopies || row.DefaultReplicas() != tc.replicas {
				t.Errorf("got %d replicas and min_copies=%d (%v), want %d and %d", row.DefaultReplicas(), minCopies, err, tc.replicas, tc.minCopies)
			}
		})
	}
}
