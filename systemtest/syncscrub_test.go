package systemtest

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// damagedOffset is the last block of the volume. The writer uses blocks in groups of four, so it
// neither reads nor overwrites this one.
const damagedOffset = 11 << 20

// TestScrubRepairsDamagedFiles damages the files of replicas, and scrubs under a writer.
func TestScrubRepairsDamagedFiles(t *testing.T) {
	t.Parallel()
	v := startCluster(t, 3).createSyncVolumeOfSize("db", "mirrored", 3, damagedOffset+4096)
	for _, index := range []int{mirrorIndex, primaryIndex} {
		r := v.awaitInSync().GetReplicas()[index]
		v.damageReplica(r, "damage")
		v.expectScrub("compared 3 replicas, repaired 4KiB")
		v.expectRepairedBlock()
		if events := v.runCLI("events", "volume/db").stdout; !strings.Contains(events, "in pool "+r.GetNode()+"/"+r.GetPool()+" had damaged data") {
			t.Errorf("no event names the pool on %s:\n%s", r.GetNode(), events)
		}
	}
	v.mustFinish(v.writer.Verify)

	// One good copy prevails against two equal bad ones, also in a snapshot.
	v.emptyLogs()
	replicas := v.awaitInSync().GetReplicas()
	v.damageReplica(replicas[0], "damage")
	v.damageReplica(replicas[1], "damage")
	v.mustRun(nil, "snapshot", "create", v.id, "nightly")
	v.expectScrub("compared 3 replicas with snapshots, repaired 16KiB")
	v.expectRepairedBlock()
	v.expectScrub("compared 3 replicas with snapshots, found no damage")
	var pool cairnv1.Pool
	if v.mustRun(&pool, "pool", "show", replicas[0].GetNode()+"/"+replicas[0].GetPool()); pool.GetRepairedBytes() != 3*4096 {
		t.Errorf("the primary's pool counts %d repaired bytes", pool.GetRepairedBytes())
	}
	v.mustRun(nil, "snapshot", "delete", v.id, "nightly", "--yes")

	// A block of zeros can always be restored, so lose one that has data.
	v.mustSucceed(v.dial().Write(bytes.Repeat([]byte{1}, 4096), damagedOffset))
	v.emptyLogs()
	for _, r := range replicas {
		v.damageReplica(r, r.GetNode())
	}
	v.mustRun(nil, "snapshot", "create", v.id, "lost")
	ranges := fmt.Sprintf("4KiB in bytes %d-%d", damagedOffset, damagedOffset+4095)
	if o := v.runCLI("volume", "scrub", "db"); o.code == 0 || !strings.Contains(o.stderr, "could not repair "+ranges) {
		t.Errorf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	if why := v.runCLI("why", "volume/db").stdout; !strings.Contains(why, "data_lost") || !strings.Contains(why, ranges+" of snapshot lost") {
		t.Errorf("the volume is explained as:\n%s", why)
	}
	v.awaitWrites()
}

func TestLostChecksumsAreRebuilt(t *testing.T) {
	t.Parallel()
	v := startCluster(t, 3).createSyncVolumeOfSize("db", "mirrored", 3, damagedOffset+4096)
	for index, lose := range []func(string) error{os.Remove, func(path string) error { return os.Truncate(path, 0) }} {
		r := v.awaitInSync().GetReplicas()[index]
		path := filepath.Join(v.Server(r.GetNode()).PoolDir(), "mirror-sums-"+r.GetId(), "data/disk")
		v.mustSucceed(lose(path))
		v.mustRun(nil, "snapshot", "create", v.id, fmt.Sprint("wake", index), "--wait=false") // The periodic check takes a minute.
		v.awaitVolume("new checksums", func(volume *cairnv1.Share) error {
			info, err := os.Stat(path)
			if state := volume.GetScrub().GetChecksums(); err == nil && (info.Size() == 0 || state != "complete") {
				return fmt.Errorf("they have %d bytes, and are %s", info.Size(), state)
			}
			return err
		})
		v.expectHealthy()
	}
}

// emptyLogs writes the logged blocks to the replicas' files, so that damage there has an effect.
func (v *syncVolume) emptyLogs() {
	v.t.Helper()
	v.mustRun(nil, "snapshot", "create", v.id, "checkpoint")
	v.mustRun(nil, "snapshot", "delete", v.id, "checkpoint", "--yes")
}

func (v *syncVolume) damageReplica(r *cairnv1.Replica, text string) {
	v.t.Helper()
	file, err := os.OpenFile(filepath.Join(v.replicaDir(r), "data/disk"), os.O_WRONLY, 0)
	v.mustSucceed(err)
	defer file.Close()
	_, err = file.WriteAt([]byte(text), damagedOffset)
	v.mustSucceed(err)
}

func (v *syncVolume) expectScrub(result string) {
	v.t.Helper()
	v.awaitInSync()
	var task cairnv1.Task
	if v.mustRun(&task, "volume", "scrub", v.name); task.GetResult() != result {
		v.t.Fatalf("the scrub has %s, want %s", task.GetResult(), result)
	}
}

// expectRepairedBlock checks that the damaged block has only zeros on all replicas.
func (v *syncVolume) expectRepairedBlock() {
	v.t.Helper()
	for _, r := range v.awaitInSync().GetReplicas() {
		image, err := readLiveData(v.replicaDir(r))
		v.mustSucceed(err)
		if got := bytes.TrimRight(image[damagedOffset:], "\x00"); len(got) > 0 {
			v.t.Fatalf("the replica on %s has %.20q", r.GetNode(), got)
		}
	}
}
