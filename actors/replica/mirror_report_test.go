package replica

import (
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// The report of an ejected mirror wakes its actor, so one that changes nothing would never end.
func TestMirrorDoesNotReportRulesOfPrimary(t *testing.T) {
	allow := &fsm.AllowAccess{Rule: cairn.AccessRule{
		ID: "rule", Share: convertedVolume, Kind: cairn.AccessHost, Who: "host", Level: cairn.AccessRW, Secret: cairn.HashSecret([]byte{1}, "secret"),
	}}
	for name, commands := range map[string][]fsm.Command{
		"attaching": {allow},
		"detaching": {allow, &fsm.DenyAccess{Rule: "rule"}},
	} {
		withCloneFleet(t, name, false, func(f *cloneFleet) {
			for _, c := range commands {
				f.mustApply(f, c)
			}
			f.reconcileNode(f.nodes[node2])
			before := f.reports
			if f.reconcileNode(f.nodes[node2]); f.reports != before {
				f.Error("the mirror has repeated its report")
			}
		})
	}
}
