package server

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
)

// TestExportLocationsMatchReplicaRole checks that export locations from a replica's previous role
// are ignored. The replica's record keeps them until its node reports again, and a node that is
// down never reports.
func TestExportLocationsMatchReplicaRole(t *testing.T) {
	shared, read := cairn.ExportLocation{URL: "https://n1/shares/s/", Preferred: true}, cairn.ExportLocation{URL: "https://n1/replicas/r/", ReadOnly: true}
	for _, tc := range []struct {
		name    string
		role    cairn.Role
		have    cairn.ExportLocation
		reads   bool
		reaches bool
	}{
		{"active", cairn.RoleActive, shared, false, true},
		{"active, was a standby", cairn.RoleActive, read, false, false},
		{"standby", cairn.RoleStandby, read, true, false},
		{"standby, was active", cairn.RoleStandby, shared, false, false},
	} {
		row := &cairn.Replica{Role: tc.role, Have: cairn.ReplicaHave{Locations: []cairn.ExportLocation{tc.have}}}
		if got := slices.Contains(standbyExportLocations(row), tc.have); got != tc.reads {
			t.Errorf("%s: standbyLocations() = %v", tc.name, standbyExportLocations(row))
		}
		if got := tc.role == cairn.RoleActive && slices.Contains(activeExportLocations(row), tc.have); got != tc.reaches {
			t.Errorf("%s: activeLocations() = %v", tc.name, activeExportLocations(row))
		}
		if row.Have.Locations[0] != tc.have {
			t.Errorf("%s: the row was changed", tc.name)
		}
	}
}
