package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestRecoverWarnsOfNodesThatJoinedLater(t *testing.T) {
	if text := strings.Join(describeDataLostWithNodes(fsm.New().View(), nil), "; "); !strings.Contains(text, "a node that joined later") {
		t.Errorf("the description lacks the warning: %q", text)
	}
}

// newStateWithLocalShares has the node n1, with one share on a volume for each of NFS and SMB.
func newStateWithLocalShares(t *testing.T) *fsm.View {
	pool := cairn.Pool{
		ID: cairn.MakePoolID("n1", "data"), Node: "n1", Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
		Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapLiveSnapshot, cairn.CapReplicate, cairn.CapRevert, cairn.CapSnapshot, cairn.CapVolumeNFS, cairn.CapVolumeSMB},
	}
	commands := []fsm.Command{
		&fsm.InitCluster{Cluster: cairn.Cluster{ID: "c", Name: "lab", CAFingerprint: "00"}, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01", ExpiresAt: 1 << 60}},
		&fsm.RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "192.0.2.1:7450", CommandVersion: fsm.CurrentVersion}},
		&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{pool}},
	}
	for _, protocol := range []cairn.Protocol{cairn.ProtocolNFS, cairn.ProtocolSMB} {
		name := "over-" + string(protocol)
		commands = append(commands, &fsm.CreateShare{
			Share: cairn.Share{
				ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles, Protocol: protocol, Type: cairn.LocalShareType, Size: 1 << 30,
			},
			Replicas: []fsm.Placement{{ID: cairn.ReplicaID(name), Pool: pool.ID}},
		})
	}
	machine := fsm.New()
	for i, c := range commands {
		if err := machine.Apply(uint64(i+1), fsm.Encode(fsm.Meta{At: 1, Actor: "cluster"}, c)).Err; err != nil {
			t.Fatalf("%T: %v", c, err)
		}
	}
	return machine.View()
}

func TestRecoveryNamesSharesWithStaleHandles(t *testing.T) {
	view := newStateWithLocalShares(t)
	for name, test := range map[string]struct {
		lines     []string
		isWarning bool
	}{
		"restore":                  {describeRestore(view, time.Time{}, time.Time{}), true},
		"recover without its node": {describeDataLostWithNodes(view, []*cairn.Node{view.Node("n1")}), true},
		"recover without another":  {describeDataLostWithNodes(view, []*cairn.Node{{ID: "n2"}}), false},
	} {
		if text := strings.Join(test.lines, "; "); strings.Contains(text, "file handles become stale: 1 share: over-nfs") != test.isWarning {
			t.Errorf("%s: %s", name, text)
		}
	}
}
