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
		v.expectDamagedBlock("")
		if events := v.runCLI("events", "volume/db").stdout; !strings.Contains(events, "in pool "+r.GetNode()+"/"+r.GetPool()+" had damaged data") {
			t.Errorf("no event names the pool on %s:\n%s", r.GetNode(), events)
		}
	}
	v.mustFinish(v.writer.Verify)

	// Without a majority, follow the advice in the command's help, and retain a mirror's copy.
	replicas := v.awaitInSync().GetReplicas()
	for _, r := range replicas {
		v.damageReplica(r, r.GetNode())
	}
	ranges := fmt.Sprintf("could not repair 4KiB in bytes %d-%d", damagedOffset, damagedOffset+4095)
	if o := v.runCLI("volume", "scrub", "db"); o.code == 0 || !strings.Contains(o.stderr, ranges) {
		t.Errorf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	if why := v.runCLI("why", "volume/db").stdout; !strings.Contains(why, "replicas_differ") || !strings.Contains(why, ranges) {
		t.Errorf("the volume is explained as:\n%s", why)
	}
	retained, replaced := replicas[1].GetNode(), replicas[2].GetNode()
	v.runUntilAccepted("share", "promote", v.id, "--to", retained)
	v.runUntilAccepted("replica", "remove", "volume/db", replaced, "--yes")
	v.mustRun(nil, "replica", "add", "volume/db")
	v.expectScrub("compared 3 replicas, repaired 4KiB")
	v.expectDamagedBlock(retained)
	v.expectScrub("compared 3 replicas, found no damage")
	if volume := v.awaitInSync(); volume.GetScrub().GetDifferentBytes() != 0 {
		t.Errorf("the differences remain: %v", volume.GetScrub())
	}
	v.awaitWrites()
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

// expectDamagedBlock checks that the block has the text, followed by zeros, on all replicas.
func (v *syncVolume) expectDamagedBlock(text string) {
	v.t.Helper()
	for _, r := range v.awaitInSync().GetReplicas() {
		image, err := os.ReadFile(filepath.Join(v.replicaDir(r), "data/disk"))
		v.mustSucceed(err)
		if got := bytes.TrimRight(image[damagedOffset:], "\x00"); string(got) != text {
			v.t.Fatalf("the replica on %s has %.20q, want %q", r.GetNode(), got, text)
		}
	}
}
