package systemtest

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// inPlaceUser is a member of the project web, with the volume db.
type inPlaceUser struct {
	*cluster
	dir, config string
	// backedUp is the data of the scheduled backup, extended with zeros. changed is the later data.
	backedUp, changed []byte
	backup            string
}

// startInPlaceUser starts servers whose restic stops after 5 MB of a restore while the file "hang" or
// "fail" exists. The volume has grown and changed since its scheduled backup, also in a hole of it.
func startInPlaceUser(t *testing.T, servers int, volumeType string) *inPlaceUser {
	t.Helper()
	u := &inPlaceUser{cluster: newCluster(t), dir: t.TempDir()}
	repository := newRepository(t) + "members = true\n"
	if _, err := exec.LookPath("qemu-img"); err != nil {
		t.Skip("needs qemu-img: apt-get install qemu-utils")
	}
	restic, err := exec.LookPath("restic")
	u.mustSucceed(errors.Join(err, os.Chmod(u.dir, 0o777)))
	for range servers {
		s, err := u.Prepare()
		u.mustSucceed(err)
		text, err := os.ReadFile(s.File)
		u.mustSucceed(errors.Join(err, os.WriteFile(s.File, append(text, repository...), 0o600), os.MkdirAll(s.ToolDir(), 0o755)))
		u.mustSucceed(os.WriteFile(filepath.Join(s.ToolDir(), "restic"), fmt.Appendf(nil, `#!/bin/sh
case "$*" in *" dump "*pieces* | *" dump "*volume.raw) ;; *) exec %[2]s "$@";; esac
test -e %[1]s/hang -o -e %[1]s/fail || exec %[2]s "$@"
%[2]s "$@" | head -c 5000000
test -e %[1]s/hang && touch %[1]s/hangs && exec sleep 600
exit 1
`, u.dir, restic), 0o755))
	}
	u.mustSucceed(u.Start(t.Context(), servers))
	u.config = filepath.Join(u.dir, "member.toml")
	u.mustRun(nil, "user", "create", "ann", "--role", "member", "--project", "web", "--out", u.config)

	u.changed = make([]byte, 48<<20)
	u.must("volume create db --size 32MiB --type " + volumeType)
	u.write(1, [2]int{0, 8}, [2]int{20, 21})
	u.backedUp = slices.Clone(u.changed)
	u.mustRun(nil, "backup", "schedule", "volume/db", "1d", "--keep", "7", "--to", "vault", "--project", "web")
	u.waitUntil(syncTimeout, "the scheduled backup", func(context.Context) (bool, error) {
		u.backup = strings.TrimSpace(u.must("backup list vault volume/db -o name").stdout)
		return u.backup != "" && !strings.Contains(u.must("task list").stdout, "running"), nil
	})
	u.must("volume extend db 48MiB")
	u.write(2, [2]int{1, 3}, [2]int{7, 14}, [2]int{22, 23}, [2]int{47, 48})
	return u
}

// run runs a command as the member, and captures stderr also if it succeeds.
func (u *inPlaceUser) run(line string) cliResult {
	u.t.Helper()
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(u.t.Context(), binary, append(strings.Fields(line), "--config", u.config)...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); cmd.ProcessState == nil {
		u.t.Fatal(err)
	}
	return cliResult{command: "cairn " + line, stdout: stdout.String(), stderr: stderr.String(), code: cmd.ProcessState.ExitCode()}
}

func (u *inPlaceUser) must(line string) cliResult {
	u.t.Helper()
	o := u.run(line)
	if o.code != 0 {
		u.t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	return o
}

// write fills ranges of MiB from a host.
func (u *inPlaceUser) write(pattern byte, ranges ...[2]int) {
	u.t.Helper()
	ca, err := u.CA()
	u.mustSucceed(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	disk, err := nbd.Dial(u.t.Context(), strings.TrimSpace(u.must("volume attach db --host web1").stdout), roots, syncTimeout)
	u.mustSucceed(err)
	for _, r := range ranges {
		data := bytes.Repeat([]byte{pattern}, (r[1]-r[0])<<20)
		copy(u.changed[r[0]<<20:], data)
		u.mustSucceed(disk.Write(data, int64(r[0])<<20))
	}
	u.mustSucceed(errors.Join(disk.Flush(), disk.Close()))
	u.must("volume detach db --host web1")
}

func (u *inPlaceUser) expectData(volume string, want []byte) {
	u.t.Helper()
	file := filepath.Join(u.t.TempDir(), "disk.raw")
	u.must("volume export " + volume + " " + file)
	if got, err := os.ReadFile(file); !bytes.Equal(got, want) {
		u.t.Fatalf("volume %s has other data than expected: %d bytes of %d, %v", volume, len(got), len(want), err)
	}
}

// expectNextBackup creates a backup, and restores it under a new name.
func (u *inPlaceUser) expectNextBackup(name string, want []byte) cliResult {
	u.t.Helper()
	backup := strings.TrimSpace(u.must("backup create volume/db --to vault -o name").stdout)
	o := u.must("backup restore vault " + backup + " -o name --as " + name)
	u.expectData(name, want)
	return o
}

func (u *inPlaceUser) snapshots() []string {
	u.t.Helper()
	return strings.Fields(u.must("snapshot list volume/db -o name").stdout)
}

func (u *inPlaceUser) schedules() string {
	u.t.Helper()
	return u.runCLI("backup", "schedule", "--project", "web").stdout + u.must("schedule list -o name").stdout
}

func (u *inPlaceUser) volume() *cairnv1.Share {
	u.t.Helper()
	var volume cairnv1.Share
	u.mustSucceed(protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(u.must("volume show db -o json").stdout), &volume))
	return &volume
}

// undoCommand returns the arguments of the revert that a command has recommended.
func (u *inPlaceUser) undoCommand(output string) string {
	u.t.Helper()
	found := regexp.MustCompile(`cairn (volume revert db before-restore-\S+)`).FindStringSubmatch(output)
	if found == nil {
		u.t.Fatalf("no command undoes the restore: %s", output)
	}
	return found[1] + " --yes"
}

// TestRestoreInPlace returns a volume to its backup and undoes that, as a member of its project.
func TestRestoreInPlace(t *testing.T) {
	t.Parallel()
	for volumeType, servers := range map[string]int{"volume": 1, "mirrored": 3} {
		t.Run(volumeType, func(t *testing.T) {
			t.Parallel()
			u := startInPlaceUser(t, servers, volumeType)
			restore := "backup restore vault " + u.backup + " --in-place"
			// This is the parent of the next backup, which must not reuse the pieces that the restore changes.
			later := strings.TrimSpace(u.must("backup create volume/db --to vault -o name").stdout)
			u.must("snapshot create volume/db mine")
			u.must("schedule set volume/db 1w --keep 1")
			u.must("group create shop --member volume/db")
			u.must("volume create small --size 16MiB")
			u.must("share create docs --size 16MiB")
			u.must("backup create docs --to vault")
			u.waitUntil(syncTimeout, "the scheduled snapshot", func(context.Context) (bool, error) {
				return strings.Count(u.must("snapshot list volume/db").stdout, "available") == 2, nil
			})
			before, snapshots, schedule := u.volume(), u.snapshots(), u.schedules()

			u.must("volume attach db --host web1")
			u.run(restore+" --yes").expectFailure(t, exitConflict, "is attached to host web1", "cairn volume detach")
			u.must("volume detach db --host web1")
			u.run(restore+" --yes --size 1GiB").expectFailure(t, exitUsage, "--size")
			u.run("backup restore vault "+later+" --in-place").expectFailure(t, exitUsage, "--yes")
			u.run(restore+" --yes --as small").expectFailure(t, exitPrecondition, "extend the volume")
			u.run(restore+" --yes --as absent").expectFailure(t, exitNotFound, "absent")
			u.run("backup restore vault docs --in-place").expectFailure(t, exitUsage, "file share")
			u.must(restore + " --dry-run")
			if now := strings.Fields(u.must("snapshot list -o name").stdout); !slices.Equal(now, snapshots) {
				t.Fatalf("rejected requests have left the snapshots %q, want %q", now, snapshots)
			}

			o := u.must(restore + " --yes -o name")
			if o.stdout != "volume/db\n" {
				t.Errorf("stdout is %q", o.stdout)
			}
			u.expectData("db", u.backedUp)
			after := u.volume()
			identity := func(s *cairnv1.Share) *cairnv1.Share {
				return &cairnv1.Share{Id: s.GetId(), Type: s.GetType(), Size: s.GetSize(), Group: s.GetGroup()}
			}
			if !proto.Equal(identity(before), identity(after)) || len(u.snapshots()) != 3 || u.schedules() != schedule {
				t.Errorf("the volume was %v, and is %v with the snapshots %q", before, after, u.snapshots())
			}
			if servers > 1 {
				(&syncVolume{cluster: u.cluster, id: after.GetId(), replicas: servers}).awaitInSync()
				u.mustRun(nil, "volume", "promote", "db", "--project", "web")
				u.expectData("db", u.backedUp)
			}
			copied := u.expectNextBackup("copy", u.backedUp)
			if copied.stdout != "volume/copy\n" || !strings.Contains(copied.stderr, "attachments") || !strings.Contains(copied.stderr, "it is not backed up") {
				t.Errorf("a restore under a new name printed %q, and on stderr %q", copied.stdout, copied.stderr)
			}

			u.must(u.undoCommand(o.stderr))
			u.expectData("db", u.changed)
			u.expectNextBackup("undone", u.changed)
		})
	}
}

// TestUnfinishedRestoreInPlace checks that the safety snapshot has the old data however a restore ends.
func TestUnfinishedRestoreInPlace(t *testing.T) {
	t.Parallel()
	for volumeType, servers := range map[string]int{"volume": 1, "mirrored": 3} {
		t.Run(volumeType, func(t *testing.T) {
			t.Parallel()
			u := startInPlaceUser(t, servers, volumeType)
			restore := "backup restore vault " + u.backup + " --in-place --yes"
			startAndHang := func() (undo string) {
				u.mustSucceed(os.WriteFile(u.dir+"/hang", nil, 0o600))
				undo = u.undoCommand(u.must(restore + " --wait=false").stderr)
				u.waitUntil(syncTimeout, "a partial restore", func(context.Context) (bool, error) {
					err := os.Remove(u.dir + "/hangs")
					return err == nil, err
				})
				u.mustSucceed(os.Remove(u.dir + "/hang"))
				return undo
			}

			u.mustSucceed(os.WriteFile(u.dir+"/fail", nil, 0o600))
			first, second := u.run(restore), u.run(restore)
			u.mustSucceed(os.Remove(u.dir + "/fail"))
			undo := u.undoCommand(first.stderr)
			if first.code == 0 || second.code == 0 || u.undoCommand(second.stderr) != undo || u.undoCommand(u.must("why volume/db").stdout) != undo || len(u.snapshots()) != 1 {
				t.Fatalf("want two failures with one snapshot, got %q:\n%s%s", u.snapshots(), first.stderr, second.stderr)
			}
			u.run("volume attach db --host web1").expectFailure(t, exitPrecondition, "incomplete")
			u.must(undo)
			u.expectData("db", u.changed)

			undo = startAndHang()
			u.run("volume attach db --host web1").expectFailure(t, exitConflict, "(restore) is running")
			u.must("task cancel volume/db")
			u.waitUntil(syncTimeout, "the cancellation", func(context.Context) (bool, error) { return u.volume().GetTask().GetState() == "cancelled", nil })
			u.must(undo)
			u.expectData("db", u.changed)

			undo = startAndHang()
			primary := u.Server(u.volume().GetReplicas()[primaryIndex].GetNode())
			u.mustSucceed(errors.Join(primary.Kill(), primary.Start()))
			u.waitUntil(2*time.Minute, "the next attempt", func(context.Context) (bool, error) {
				if o := u.run("task wait volume/db"); o.code != 0 {
					return false, errors.New(o.stderr)
				}
				return true, nil
			})
			u.expectData("db", u.backedUp)
			u.must(undo)
			u.expectData("db", u.changed)
		})
	}
}
