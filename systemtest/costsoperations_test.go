package systemtest

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/costs"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// expectGoal checks that no node has read more than 1.2 times some units, plus a constant number.
func (f *agedFixture) expectGoal(name string, units, constant int64) {
	f.t.Helper()
	read, report := f.measured[name].MaxRead, f.t.Logf
	if read > (units*12/10+constant)*unitSize {
		report = f.t.Errorf
	}
	report("%s: a node has read %.2f times the needed %d KiB", name, float64(read)/float64(units*unitSize), units*unitSize>>10)
}

func (f *agedFixture) measureVolume() {
	f.measureCommand("scrub", "volume scrub aged")
	f.measureCommand("remove-replica", "replica remove %s n3 --yes", f.id)
	f.measureCommand("move", "volume move aged --from n2 --to n3")
	f.measureCommand("add-replica", "replica add %s --pool n2", f.id)
	if got := f.measured["add-replica"].Total; got[costs.DataWritten] < f.coldUnits*unitSize || got[costs.Syncs] == 0 {
		f.t.Fatalf("the meter misses work: it has counted %s for a rebuild", got)
	}
	// The earlier crash makes the regions of the history count as changed once more.
	stored := f.coldUnits + historyUnits
	f.expectGoal("move", stored, historyUnits)
	f.expectGoal("add-replica", stored, historyUnits)
	// A scrub also reads a random sample. Of so few pieces, it can be far above its mean of 1/16.
	f.expectGoal("scrub", stored, historyUnits+stored/8)
	f.measureSnapshots()
	if f.fixture != costs.Ext4 { // There, the primary compares the changes several times.
		f.expectGoal("revert", changedUnits, hotPlaces)
	}
	f.measureCommand("extend", "volume extend aged +1GiB")
	f.measureCommand("promote", "volume promote aged --to n2")
	f.measureOutage("failover", func() { f.run("volume promote aged --to n1 --force --yes") })
	f.measure("create", func() { f.create("new") })
	f.run("volume delete new --now --yes")
	if f.fixture == costs.Ext4 {
		f.measureManagement()
	}
	f.measureRecoveries()
	f.expectGoal("a stopped mirror returns", changedUnits, hotPlaces)
	f.disconnect()
	f.awaitEndOfEra() // It stores the checksums that the recoveries have confirmed.
	f.measureCommand("delete", "volume delete aged --snapshots --now --yes")
}

// measureManagement has the operations that use a pool as others do, so one file system suffices.
func (f *agedFixture) measureManagement() {
	f.run("group create all --member volume/aged")
	f.measureCommand("group-snapshot", "group snapshot create all --name together")
	f.run("group snapshot delete all together")
	f.run("group remove all volume/aged")
	f.host = nil
	f.measure("deny", f.disconnect)
	f.run("volume delete aged --snapshots --yes")
	f.measureCommand("undelete", "volume restore aged")
	for _, projects := range [][2]string{{"default", "other"}, {"other", "default"}} {
		var offer cairnv1.OfferShareResponse
		f.mustRun(&offer, "volume", "transfer", "aged", "--project", projects[0])
		f.measureCommand("transfer", "volume accept %s --project %s", offer.GetKey(), projects[1])
	}
	f.measure("allow", f.connect)
}

func (f *agedFixture) measureSnapshots() {
	f.change()
	f.measureCommand("snapshot", "snapshot create %s new", f.id)
	f.measureCommand("clone", "%s create copy --from-snapshot aged/new", f.kind)
	f.run("%s delete copy --now --yes", f.kind)
	f.change()
	f.measureOutage("revert", func() { f.run("%s revert aged new --yes", f.kind) })
	f.change()
	f.measureCommand("delete-snapshot", "snapshot delete %s new", f.id)
}

func (f *agedFixture) measureRecoveries() {
	measureReturn := func(name, node string) {
		f.change()
		f.run("snapshot create %s missed%d", f.id, len(f.measured))
		f.measure(name, func() { f.revive(node) })
	}
	f.measure("a mirror's node stops", func() { f.mustFinish(f.Server("n3").Stop) })
	measureReturn("a stopped mirror returns", "n3")
	f.change()
	f.measure("the primary's node crashes", func() {
		// If an era has just ended, the crash would leave nothing in doubt. A write stamps the
		// regions of that era again.
		f.writeUnit(f.host, f.place(0, hotPlaces))
		f.failOver()
	})
	measureReturn("a crashed node returns", "n1")
	f.promote("n1")
	f.change()
	f.measureOutage("all nodes lose power", func() {
		f.restartAll(func(s *local.Server) error { return errors.Join(s.Kill(), s.ChangeBootID()) })
		// Until the replicas report, the state is that from before the failure.
		if f.kind == "volume" { // The recovery may end an early attachment.
			f.runUntilAccepted("volume", "attach", "aged", "--host", "host")
		} else {
			f.runUntilAccepted("share", "show", "aged")
		}
		f.connect()
		f.mustSucceed(f.retry(f.host.probe))
		f.disconnect()
	})
	f.promote("n1")
}

// measureLostFiles erases each file that describes a mirror's data.
func (f *agedFixture) measureLostFiles() {
	// Until its era ends, the next recovery would repeat the comparison of a new mirror, or of one
	// that has lost its stamps. So the stamps come last.
	f.awaitEndOfEra()
	for _, lost := range []struct{ name, prefix string }{{"checksums", "mirror-sums-"}, {"stamps", "mirror-"}} {
		for _, r := range f.awaitInSync().GetReplicas() {
			if s := f.Server(r.GetNode()); s.Name == "n3" {
				f.mustFinish(s.Stop)
				f.mustSucceed(os.RemoveAll(filepath.Join(s.PoolDir(), lost.prefix+r.GetId())))
			}
		}
		f.measure("a mirror has lost its "+lost.name, func() { f.revive("n3") })
	}
}

// measureCopies has the operations that visit a whole volume.
func (f *agedFixture) measureCopies() {
	f.measureCommand("backup", "backup create volume/aged --to %s", local.Repository)
	f.measure("restore", func() {
		f.run("backup restore %s volume/aged --as restored", local.Repository)
		f.awaitEndOfEra() // The new volume then drains its write logs, which belongs to this cost.
	})
	f.measureCommand("delete-backup", "backup delete %s volume/aged@%s --yes", local.Repository, f.findBackup())
	f.run("backup create volume/aged --to %s", local.Repository)
	f.promote("n2")
	f.measureCommand("the next backup, after a promotion", "backup create volume/aged --to %s", local.Repository)
	f.promote("n1")
	f.run("replica remove %s n3 --yes", f.id)
	f.run("replica add %s --pool n3 --async", f.id)
	f.change()
	f.measure("resync", func() {
		f.run("replica resync %s n3", f.id)
		f.run("snapshot create %s followed", f.id) // Otherwise the standby waits for its interval.
	})
	f.run("replica remove %s n3 --yes", f.id)
	f.run("volume set aged --type volume")
	f.measureCommand("retype", "volume set aged --type mirrored")
	f.disconnect()
	image := filepath.Join(f.t.TempDir(), "image.raw")
	f.measureCommand("export", "volume export aged %s", image)
	f.measureCommand("import", "volume import imported %s --format raw", image)
	var imported cairnv1.Share
	f.mustRun(&imported, "volume", "show", "imported")
	f.measureCommand("unmanage", "volume unmanage imported --yes")
	f.measureCommand("manage", "volume manage imported --pool %s/data --object imported --size %dB", imported.GetReplicas()[0].GetNode(), f.size)
	f.run("volume delete imported --now --yes")
	f.connect()
	f.measureLostFiles()
}

func (f *agedFixture) findBackup() (id string) {
	entries, err := os.ReadDir(filepath.Join(filepath.Dir(f.AdminFile()), local.Repository, "snapshots"))
	f.mustSucceed(err)
	return entries[0].Name()[:8]
}

func (f *agedFixture) measureShare() {
	f.measureSnapshots()
	f.measureCommand("extend", "share extend aged +1GiB")
	f.measureCommand("set-access", "access set aged user:host:rw user:other:ro")
	f.measureCommand("password", "access reset-password aged other")
	f.measureCommand("promote", "share promote aged --to n2")
	f.promote("n1")
	// Each mount clears 2 MiB of the log. Without a bookmark after that, which a snapshot sets, a
	// returning mirror would compare them unless an era happens to end first.
	f.run("snapshot create %s mounted", f.id)
	f.measureRecoveries()
	f.host = nil
	// A file system writes to its log for a minute after its mount, and each write starts an era.
	f.waitUntil(stepTimeout, "the end of all eras", func(context.Context) (bool, error) {
		return f.meter.IsIdle(eraDuration), nil
	})
	f.measure("create", func() { f.create("new") })
	f.run("share create plain --size %dB --proto smb", f.size)
	f.writeColdData(f.connectToShare("plain", "owner"))
	f.measureCommand("shrink", "share shrink plain %dB", f.size/2)
	f.measure("convert", func() {
		f.run("share set plain --type mirrored-share")
		f.run("task wait plain")
		// The cluster adds the mirrors after the task.
		f.waitUntil(stepTimeout, "the mirrors", func(ctx context.Context) (bool, error) {
			api, err := f.API()
			f.mustSucceed(err)
			share, err := getShareAt(ctx, api, "plain")
			return len(share.GetReplicas()) == f.replicas, err
		})
	})
}
