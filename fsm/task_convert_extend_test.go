package fsm

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// The steps of an extension by a copy, each with those before it.
const (
	mirroredHome = `pools n1 files:40TiB:proto~nfs:with~volume_nfs:with~fence; pools n2 files:20TiB:proto~nfs:with~volume_nfs:with~fence
pools n3 files:20TiB:proto~nfs:with~volume_nfs:with~fence
create-fenced home protocol=nfs type=mirrored-share size=1GiB replicas=n1/files,n2/files,n3/files
report r-home-2 present; report r-home-3 present; mirrors r-home members=r-home-2,r-home-3; report r-home present url=n1:home;`
	withSnapshot  = mirroredHome + "create-snapshot s-home b; report r-home present url=n1:home p-b:present; report r-home-2 present p-b:present; report r-home-3 present p-b:present;"
	copyingHome   = withSnapshot + "extend s-home 17TiB copy=n1/files snapshots; advance-conversion r-next attempt=1;"
	withdrawnHome = copyingHome + "advance-conversion r-next attempt=1 prepared; report r-home present p-b:present;"
	copiedHome    = withdrawnHome + "advance-conversion r-next attempt=1 done;"
)

func TestExtensionByCopyIsRejected(t *testing.T) {
	const extend = "extend s-home 17TiB copy=n1/files"
	for _, test := range []struct{ name, script, rejection string }{
		{"without a copy", mirroredHome + "extend s-home 17TiB", "at most 16TiB without a copy"},
		{"within the limit", mirroredHome + "extend s-home 1TiB copy=n1/files", "needs a size that its file system cannot reach"},
		{"on another node", mirroredHome + "extend s-home 17TiB copy=n2/files", "a pool on the share's node"},
		{"with a snapshot", withSnapshot + extend, "has 1 snapshot"},
		{"with a snapshot that is being taken", mirroredHome + "create-snapshot s-home b;" + extend + " snapshots", "is being taken"},
		{"without mirrors", mirroredHome + "mirrors r-home;" + extend, "too few replicas in sync"},
		{"beyond the pools of the mirrors", mirroredHome + "extend s-home 30TiB copy=n1/files", "pool n2/files"},
		{"beyond the quota", mirroredHome + "set-quota web bytes=40TiB;" + extend, "quota"},
		{"the target as a mirror", copyingHome + "mirrors r-home members=r-home-2,r-next", "cannot be admitted"},
		{"a failover to the target", copyingHome + "node-state n1 down; failover s-home:r-next:forced", "never been complete"},
		{"a result after a failover", withdrawnHome + "node-state n1 down; failover s-home:r-home-2; advance-conversion r-next attempt=1 done", "no conversion copies into it"},
		{"a failover to an old mirror", copiedHome + "node-state n1 down; failover s-home:r-home-2:forced", "is being removed"},
	} {
		t.Run(test.name, func(t *testing.T) { expectLastCommand(t, test.script, test.rejection) })
	}
}

func TestExtensionByCopyReplacesReplicasOnlyAtItsEnd(t *testing.T) {
	const small, large = 1 << 30, 17 << 40
	old := []cairn.ReplicaID{"r-home", "r-home-2", "r-home-3"}
	for _, test := range []struct {
		name, script string
		members      []cairn.ReplicaID
		size         int64
		provisioned  int64 // in n1/files
	}{
		{"withdrawn", withdrawnHome, old, small, small + large},
		{"brief fault", copyingHome + "report r-home present fault=unknown/lease p-b:present", old, small, small + large},
		{"cancelled", withdrawnHome + "cancel s-home; extend s-home 2GiB; report r-next absent", old, small, 2 * small},
		{"failed", copyingHome + "advance-conversion r-next attempt=1 done fault=no_space; report r-next absent", old, small, small},
		{"quota is lowered", withdrawnHome + "set-quota web bytes=1TiB; advance-conversion r-next attempt=1 done; report r-next absent", old, small, small},
		{"handed over", copyingHome + "mirrors r-home successor=r-home-2; report r-next absent", old, small, small},
		{"copied", copiedHome + "report r-home absent; report r-home-2 absent", []cairn.ReplicaID{"r-next"}, large, large},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := &story{t: t, m: newThreeNodeMachine(t)}
			for line := range strings.FieldsFuncSeq(test.script, func(r rune) bool { return r == '\n' || r == ';' }) {
				meta, c := s.parseCommand(line)
				if err := tryApply(t, s.m, meta, c).Err; err != nil {
					t.Fatalf("%s: %v", line, err)
				}
				checkMachineInvariants(t, s.m)
			}
			v := s.m.View()
			share, set := v.Share("s-home"), v.MirrorSet("s-home")
			if !slices.Equal(set.Members, test.members) || len(set.Eligible) > 0 || !set.HasEnoughCopies() {
				t.Errorf("the set is %+v, want the members %v", set, test.members)
			}
			if isCopied := test.size == large; share.Size != test.size || (share.RolledBackAt != 0) != isCopied || (share.FormattedSize == large) != isCopied {
				t.Errorf("the share is %+v, want the size %d", share, test.size)
			}
			if snap := v.Snapshot("p-b"); (snap.Status == cairn.StatusDeleting) != (test.size == large) {
				t.Errorf("the snapshot is %s", snap.Status)
			}
			if got := cairn.HealthOf(v.ShareConditions(share)); test.size == large && got != cairn.HealthAtRisk {
				t.Errorf("with a single copy, the share is %s", got)
			}
			if test.name == "brief fault" && v.PendingConversion(share.ID) == nil {
				t.Error("the copy has ended")
			}
			if got := v.Provisioned("n1/files"); got != test.provisioned {
				t.Errorf("the pool has promised %d bytes, want %d", got, test.provisioned)
			}
		})
	}
}
