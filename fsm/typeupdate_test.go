package fsm

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// parseUpdateType is the story verb update-type. It changes the current row of the type.
func parseUpdateType(s *story, a *args) Command {
	row := *s.m.View().Type(a.positionalArg(0))
	id := row.ID()
	row.Name, row.DisplayName, row.Driver = a.takeValue("name", row.Name), a.takeValue("display", row.DisplayName), a.takeValue("driver", row.Driver)
	row.Replication = cairn.ReplicationType(a.takeValue("replication", string(row.Replication)))
	row.Failover = cairn.FailoverPolicy(a.takeValue("failover", string(row.Failover)))
	row.Snapshots = row.Snapshots && !a.hasFlag("no-snapshots")
	row.HasWritableReplicas = a.hasFlag("writable") || row.HasWritableReplicas
	row.Private, row.Projects = a.hasFlag("private"), nil
	for project := range strings.FieldsFuncSeq(a.takeValue("projects", ""), func(r rune) bool { return r == ',' }) {
		row.Projects = append(row.Projects, cairn.ProjectID(project))
	}
	if specs := a.takePrefixed("spec"); len(specs) > 0 {
		row.Specs = updatedMetadata(row.Specs, specs, nil)
	}
	if a.hasFlag("stale") {
		row.Revision--
	}
	return &UpdateType{ID: id, Type: row, RequireUnused: a.hasFlag("unused")}
}

// TestDerivedTypeIDIsFrozen guards the IDs of the types that were never updated: clients and quotas
// refer to them, but they are not stored.
func TestDerivedTypeIDIsFrozen(t *testing.T) {
	const want = "073f3de5-0541-83a6-b546-dcf4546078fb"
	if got := (&cairn.ShareType{Name: "default", CreatedAt: 1}).ID(); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
