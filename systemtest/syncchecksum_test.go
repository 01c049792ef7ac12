package systemtest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestDamagedBlockNeverLeavesDisk damages one block before each operation that reads it.
func TestDamagedBlockNeverLeavesDisk(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	if err := c.AddRepository(t.Context()); errors.Is(err, cairn.ErrNotSupported) {
		t.Skip("needs restic: apt-get install restic")
	} else {
		c.mustSucceed(err)
	}
	c.mustSucceed(c.Start(t.Context(), 3))
	v := c.createSyncVolumeOfSize("db", "mirrored", 3, unloggedSize)
	v.mustSucceed(v.writer.Close())
	v.writeFirstBlock("good")

	t.Log("one good copy prevails against two equal bad ones")
	v.damageFirstBlock(2)
	v.expectFirstBlock("good")

	t.Log("a backup")
	v.writeFirstBlock("good") // A repair that is still in the log would hide the damage.
	v.damageFirstBlock(1)
	v.mustRun(nil, "backup", "create", "volume/db", "--to", local.Repository)
	v.mustRun(nil, "backup", "restore", local.Repository, "volume/db", "--as", "restored")
	(&syncVolume{cluster: c, name: "restored"}).expectFirstBlock("good")

	for _, stop := range []func(*local.Server) error{func(s *local.Server) error { return s.Stop(t.Context()) }, (*local.Server).Kill} {
		t.Log("catching up after all servers have ended")
		v.writeFirstBlock("older")
		v.writeFirstBlock("good")
		v.damageFirstBlock(1)
		v.restartAll(stop)
		v.runUntilAccepted("volume", "scrub", "db")
		v.expectFirstBlock("good")
	}

	t.Log("an attached snapshot that is damaged on the primary")
	v.writeFirstBlock("good")
	v.damageFirstBlock(1)
	v.mustRun(nil, "snapshot", "create", "volume/db", "damaged")
	v.writeFirstBlock("newer")
	url := strings.TrimSpace(v.runCLI("snapshot", "attach", "volume/db", "damaged", "--host", "web1").stdout)
	if got := bytes.TrimRight(newVolumeHost(c).readVolume(url), "\x00"); string(got) != "good" {
		t.Errorf("the attached snapshot has %.20q", got)
	}
	v.mustRun(nil, "snapshot", "detach", "volume/db", "damaged", "--host", "web1")

	t.Log("a revert to a snapshot that is damaged on the primary")
	v.writeFirstBlock("good")
	v.damageFirstBlock(1)
	v.mustRun(nil, "snapshot", "create", "volume/db", "reverted")
	v.writeFirstBlock("newer")
	v.mustRun(nil, "volume", "detach", "db", "--host", "web1")
	v.runUntilAccepted("volume", "revert", "db", "reverted", "--yes")
	v.awaitInSync()
	v.expectFirstBlock("good")

	t.Log("no good copy")
	v.writeFirstBlock("last")
	v.damageFirstBlock(3)
	if text, err := v.requestFirstBlock(nbd.Read, nil); err == nil {
		t.Errorf("the host has read %q", text)
	}
	if o := v.runCLI("backup", "create", "volume/db", "--to", local.Repository); o.code == 0 || !strings.Contains(o.stderr, "bytes 0-4095") {
		t.Errorf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	v.writeFirstBlock("healed")
	v.expectFirstBlock("healed")
}

// damageFirstBlock changes the files of a number of replicas, beginning with the primary.
func (v *syncVolume) damageFirstBlock(replicas int) {
	v.t.Helper()
	v.damageFirstBlockOf(v.awaitInSync().GetReplicas()[:replicas])
}

func (v *syncVolume) damageFirstBlockOf(replicas []*cairnv1.Replica) {
	v.t.Helper()
	for _, r := range replicas {
		file, err := os.OpenFile(filepath.Join(v.replicaDir(r), "data/disk"), os.O_WRONLY, 0)
		v.mustSucceed(err)
		_, err = file.WriteString("damage")
		v.mustSucceed(errors.Join(err, file.Close()))
	}
}

func (v *syncVolume) writeFirstBlock(text string) {
	v.t.Helper()
	data := make([]byte, unloggedSize)
	copy(data, text)
	_, err := v.requestFirstBlock(nbd.Write, data)
	v.mustSucceed(err)
}

func (v *syncVolume) expectFirstBlock(want string) {
	v.t.Helper()
	if got, err := v.requestFirstBlock(nbd.Read, nil); got != want || err != nil {
		v.t.Fatalf("the host reads %.20q, %v; want %q", got, err, want)
	}
}

// requestFirstBlock returns what a read has returned, without trailing zeros, or the server's error.
func (v *syncVolume) requestFirstBlock(command uint16, payload []byte) (string, error) {
	v.t.Helper()
	conn := v.dial().Conn()
	defer conn.Close()
	v.mustSucceed(conn.SetDeadline(time.Now().Add(syncTimeout)))
	_, writeErr := conn.Write(append(nbd.Request{Command: command, Length: unloggedSize}.Append(nil), payload...))
	header := make([]byte, nbd.ReplySize)
	_, readErr := io.ReadFull(conn, header)
	reply, err := nbd.ParseReply(header)
	if v.mustSucceed(errors.Join(writeErr, readErr, err)); reply.Error != 0 {
		return "", fmt.Errorf("NBD error %d", reply.Error)
	}
	data := make([]byte, unloggedSize-len(payload))
	_, err = io.ReadFull(conn, data)
	v.mustSucceed(err)
	return string(bytes.TrimRight(data, "\x00")), nil
}
