package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// volumeUseSetup creates the iSCSI volume x with a standby, and the NBD volume y with a snapshot.
const volumeUseSetup = `
pools n1 fast:100GiB:proto~nbd slow:100GiB san:100GiB:proto~iscsi:with~live_snapshot:with~fence san2:100GiB:proto~iscsi:with~live_snapshot:with~fence
pools n2 fast:100GiB slow:100GiB san:100GiB:proto~iscsi:with~live_snapshot:with~fence
pools n3 fast:100GiB slow:100GiB san:100GiB:proto~iscsi:with~live_snapshot:with~fence
create-type one format=block replication=dr snapshots clone revert; create-type many format=block replication=dr snapshots spec.multiattach=true
create-share x type=one format=block protocol=iscsi replicas=n1/san,n2/san; report r-x present; report r-x-2 present in-sync
create-share y type=one format=block protocol=nbd pool=n1/fast; report r-y present; create-snapshot s-y a; report r-y present p-a:present
`

const failedOverwrite = "overwrite-volume s-y task=o; start-attempt o 1; end-attempt o 1 fault=no_space:full;"

// expectLastCommand runs a script whose last command must fail with the text, or succeed if it is "".
func expectLastCommand(t *testing.T, script, rejection string) *View {
	t.Helper()
	v, err := runMirroredScript(t, volumeUseSetup+script)
	if (err == nil) != (rejection == "") || err != nil && !strings.Contains(err.Error(), rejection) {
		t.Errorf("got the error %v, want %q", err, rejection)
	}
	return v
}

func TestVolumeRestrictions(t *testing.T) {
	const (
		reserved  = "put-document k d1 owner=s-y reserve=vm;"
		second    = "put-document k d2 owner=s-y reserve="
		shared    = "retype s-y many;" + reserved + second + "other;"
		readOnly  = "update s-y read-only=yes;"
		attach    = "allow s-y host h rw;"
		pinned    = "allow s-x host h rw initiator=iqn.a;"
		move      = "move s-x r-x r-new n3/san task=m"
		moved     = ";report r-new present in-sync;advance-move n1 s-x m"
		mirrored  = "create-fenced z type=sync format=block protocol=iscsi replicas=n1/san,n2/san; report r-z-2 present; mirrors r-z members=r-z-2; report r-z present;"
		address   = "set-address s-z to=10.0.0.9/24;"
		attachToZ = "allow s-z host h rw initiator=iqn.a;"
	)
	for _, test := range []struct{ name, script, rejection string }{
		{"reserved/delete", "put-document k d1 owner=s-x reserve=vm; delete-share s-x", "reserved for vm"},
		{"reserved/revert", reserved + "revert s-y p-a", "reserved for vm"},
		{"reserved/restore", reserved + "overwrite-volume s-y", "reserved for vm"},
		{"reserved/reimage", reserved + "reimage s-y lease=9", "reserved for vm"},
		{"reserved/rebuild", reserved + "reimage s-y lease=9 reserved", ""},
		{"reserved/transfer", reserved + "offer s-y until=1000; accept s-y api", "reserved for vm"},
		{"reserved/other host", reserved + attach, "reserved for vm"},
		{"reserved/own host", reserved + "allow s-y host h rw consumer=vm", ""},
		{"reserved/other consumer", reserved + second + "other", "reserved for vm"},
		{"reserved/same consumer", reserved + second + "vm", ""},
		{"reserved/document replaced", reserved + "put-document k d1 version=1;" + attach, "reserved for vm"},
		{"reserved/released", reserved + "delete-document k d1;" + attach, ""},
		{"reserved/export", reserved + "export s-y lease=9", ""},
		{"reserve/attached", attach + reserved, "attached to host h"},
		{"reserve/file share", "put-document k d1 owner=s1 reserve=vm", "needs a volume"},
		{"reserve/moving", move + "; put-document k d1 owner=s-x reserve=vm", "is moving"},
		{"multi-attach/retype", shared + "retype s-y one", "multi-attach"},
		{"multi-attach/type update", shared + "update-type many spec.multiattach=false", "multi-attach"},
		{"read-only/writer", readOnly + attach, "is read-only"},
		{"read-only/reader becomes writer", readOnly + "allow s-y host h ro;" + attach, "is read-only"},
		{"read-only/attached", attach + readOnly, "attached to host h"},
		{"read-only/cleared", readOnly + "update s-y read-only=no;" + attach, ""},
		{"pinned/move", pinned + move, "cannot follow"},
		{"pinned/promotion", pinned + "promote s-x r-x-2", "cannot follow"},
		{"pinned/during a move", move + ";" + pinned + moved, "cannot follow"},
		{"pinned/held move", pinned + move + " held", ""},
		{"pinned/same node", pinned + "move s-x r-x r-new n1/san2", ""},
		{"pinned/standby moves", pinned + "move s-x r-x-2 r-new n3/san", ""},
		{"pinned/failover", pinned + "node-state n1 down; failover s-x:r-x-2:forced", ""},
		{"pinned/service address", mirrored + address + attachToZ + "promote s-z r-z-2", ""},
		{"pinned/late service address", mirrored + attachToZ + address + "promote s-z r-z-2", "cannot follow"},
		{"incomplete/attach", failedOverwrite + attach, "incomplete"},
		{"incomplete/export", failedOverwrite + "export s-y lease=9", "incomplete"},
		{"incomplete/snapshot", failedOverwrite + "create-snapshot s-y b", "incomplete"},
		{"incomplete/copy", failedOverwrite + "create-share c type=one format=block protocol=nbd copy-of=s-y source=tmp", "incomplete"},
		{"incomplete/backup", failedOverwrite + "start-backup s-y", "incomplete"},
		{"incomplete/older snapshot", failedOverwrite + "start-backup s-y snapshot=p-a", ""},
		{"incomplete/reimage", "reimage s-y task=i lease=9; renew-lease i failure=EIO;" + attach, "incomplete"},
		{"incomplete/repair cancelled", failedOverwrite + "overwrite-volume s-y; cancel s-y;" + attach, "incomplete"},
		{"complete/nothing written", "overwrite-volume s-y; cancel s-y;" + attach, ""},
		{"complete/backup is being deleted", "delete-backup b1 repository=offsite; overwrite-volume s-y", "is being deleted"},
		{"complete/accepted", failedOverwrite + "update s-y accept-data;" + attach, ""},
		{"complete/restored", failedOverwrite + "overwrite-volume s-y task=p; start-attempt p 1; end-attempt p 1;" + attach, ""},
		{"complete/reverted", failedOverwrite + "revert s-y p-a;" + strings.Repeat("report r-y present;", 3) + attach, ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			v := expectLastCommand(t, test.script, test.rejection)
			isReported := slices.ContainsFunc(slices.Collect(v.Conditions()), func(c cairn.Condition) bool { return c.Reason == cairn.ReasonIncomplete })
			if want := strings.HasPrefix(test.name, "incomplete/"); isReported != want {
				t.Errorf("health reports incomplete data: %t, want %t", isReported, want)
			}
		})
	}
}

func TestUnfencedProtocolsRejectTypesThatNeedFence(t *testing.T) {
	for _, protocol := range []string{"iser", "fc"} {
		setup := "pools n3 fast:100GiB slow:100GiB san:100GiB fabric:100GiB:proto~" + protocol + ":with~live_snapshot:with~fence;" +
			"create-type auto format=block replication=dr failover=auto; create-type checked format=block replication=sync;"
		create := func(kind string) string {
			return "create-share z format=block pool=n3/fabric protocol=" + protocol + " type=" + kind + ";"
		}
		created := create("one") + "report r-z present;"
		for _, test := range []struct{ name, script, rejection string }{
			{"manual failover", created, ""},
			{"automatic failover", create("auto"), "no packet filter can fence"},
			{"synchronous", create("checked"), "would get I/O errors"},
			{"retype to automatic failover", created + "retype s-z auto", "no packet filter can fence"},
			{"retype to synchronous", created + "retype s-z checked", "would get I/O errors"},
		} {
			t.Run(protocol+"/"+test.name, func(t *testing.T) { expectLastCommand(t, setup+test.script, test.rejection) })
		}
	}
}

// The valid documents and annotations were recorded from release 6ff02c39.
func TestUpgradeMigratesCinderObjects(t *testing.T) {
	const (
		instance = "00000000-0000-4000-8000-00000000000a"
		task     = "01a2c692-c382-7c6b-b456-67a96dc7a0ae"
		failed   = "overwrite-volume s-y task=" + task + "; start-attempt " + task + " 1; end-attempt " + task + " 1 fault=no_space:full;"
		reset    = `annotate s-y set.openstack/reset/status="error_restoring 01a2c692-c382-7c6b-b456-67a96dc7a0ae available"`
	)
	document := func(data string) string {
		return fmt.Sprintf("put-document cinder.attachment d1 owner=s-y data=%q", data)
	}
	for _, test := range []struct{ name, script, rejection string }{
		{"reserved", document(`{"status":"reserved","instance":"00000000-0000-4000-8000-00000000000a","mode":"rw"}`), "reserved for " + instance},
		{"attached", document(`{"status":"attached","instance":"00000000-0000-4000-8000-00000000000a","mode":"rw","host":"compute1","attached_at":"2026-12-30T10:50:42.404392"}`), "reserved for " + instance},
		{"os-reserve", document(`{"status":"reserved","mode":"rw","legacy":true}`), "reserved for a host"},
		{"read-only", "annotate s-y set.openstack/readonly=True", "is read-only"},
		{"failed restore", failed, "incomplete"},
		{"status was reset", failed + reset, ""},
		{"reset of an earlier failure", failedOverwrite + reset, "incomplete"},
		{"not JSON", document(`{`), ""},
		{"no status", document(`null`), ""},
		{"control character", document(`{"status":"reserved","instance":"\u001b"}`), ""},
		{"unknown flag", "annotate s-y set.openstack/readonly=maybe", ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			old, attach := "node n3 version=8;"+test.script, ";allow s-y host h rw consumer=other"
			expectLastCommand(t, old+attach, "")
			expectLastCommand(t, old+";node n3 version=9"+attach, test.rejection)
		})
	}
}
