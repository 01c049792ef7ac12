package fsm

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestRebuildAfterPrimaryHasLostSnapshot(t *testing.T) {
	const (
		start = fourthNode + "pools n4 fast:1TiB:proto~nbd; node-state n3 down; move s-db r-db-3 r-new n4/fast lost;"
		loss  = "report r-db present p-one:present:missing/gone;"
		admit = "; mirrors r-db members=r-db-2,r-new"
	)
	for _, test := range []struct {
		name, script, confirmedBy string
		isDiverged, isRetained    bool
	}{
		{"another mirror has it", loss + "report r-new present", "r-db-2", true, false},
		{"only the lost mirror has it", "report r-db-2 present p-one:absent;" + loss + "report r-new present", "", true, true},
		{"the new mirror has received it", "report r-new present;" + loss + "report r-new present p-one:present", "r-db-2 r-new", false, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			m := mustRunScript(t, start+test.script+admit).m
			advance := &AdvanceMove{Node: "n1", Share: "s-db", Move: m.View().Move("s-db").ID}
			var confirmedBy []string
			for _, s := range m.View().Survivors(advance) {
				if slices.Contains(s.Snapshots, "p-one") {
					confirmedBy = append(confirmedBy, string(s.Replica.ID))
				}
			}
			mustApply(t, m, advance)
			isDiverged, isRetained := m.View().Snapshot("p-one").Diverged, m.View().Replica("r-db-3").Want.Presence == cairn.Present
			if isDiverged != test.isDiverged || isRetained != test.isRetained || strings.Join(confirmedBy, " ") != test.confirmedBy {
				t.Errorf("diverged: %t, retained: %t, confirmed by %v", isDiverged, isRetained, confirmedBy)
			}
			checkMachineInvariants(t, m)
		})
	}
	t.Run("a waiting mirror reports again", func(t *testing.T) {
		if v := mustRunScript(t, start+"report r-new present;"+loss).m.View(); v.Replica("r-new").Settled() {
			t.Error("no report is requested")
		}
	})
}
