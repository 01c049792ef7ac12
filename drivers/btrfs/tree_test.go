package btrfs_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// pair is a share with replicas on two file systems, as on two nodes.
type pair struct {
	testing.TB
	active, standby *fixture
	from, to        cairn.ReplicaID
	last            cairn.SnapshotID // newest snapshot that both replicas have
	snapshotCount   int
}

// replicateAndVerify takes a snapshot, sends it, and checks that the standby's copy is equal. It
// reports whether the stream used a file archive.
func (p *pair) replicateAndVerify(step string) (asTree bool) {
	p.Helper()
	p.snapshotCount++
	snap := cairn.SnapshotID(fmt.Sprint("s", p.snapshotCount))
	_, err := p.active.p.CreateSnapshot(p.Context(), p.from, 2, snap)
	must(p, err)
	spec := drivers.SendSpec{Snapshot: snap, Base: p.last, Version: 2}
	size, err := p.active.p.SendSize(p.Context(), p.from, spec)
	if err != nil || size <= 0 {
		p.Errorf("%s: SendSize: %d, %v", step, size, err)
	}
	var stream bytes.Buffer
	must(p, p.active.p.Send(p.Context(), p.from, spec, &stream))
	asTree = bytes.Contains(stream.Bytes(), []byte("cairn-tree"))
	if p.last == "" && asTree && !bytes.HasPrefix(stream.Bytes(), []byte("cairn-tree")) {
		p.Errorf("%s: the full stream was sent twice, although the native stream had failed before", step)
	}
	if size > int64(stream.Len())+64<<10 {
		p.Errorf("%s: SendSize is %d, and the stream has %d bytes", step, size, stream.Len())
	}
	into := drivers.ReceiveSpec{CreateSpec: newSpecWithEpoch2(p.to), Snapshot: snap, Base: p.last}
	if err := p.standby.p.Receive(p.Context(), into, &stream); err != nil {
		p.Fatalf("%s: %v", step, err)
	}
	p.last = snap
	want, got := p.fingerprintLastSnapshot(p.active, p.from), p.fingerprintLastSnapshot(p.standby, p.to)
	if got != want {
		p.Errorf("%s: the standby has\n%s\nwant\n%s", step, got, want)
	}
	return asTree
}

func newSpecWithEpoch2(id cairn.ReplicaID) drivers.CreateSpec {
	return drivers.CreateSpec{ID: id, Epoch: 2, Size: gib / 4}
}

// fingerprintLastSnapshot returns the fingerprint of the newest common snapshot in the given
// replica.
func (p *pair) fingerprintLastSnapshot(f *fixture, id cairn.ReplicaID) string {
	p.Helper()
	for _, snap := range f.mustStat(id).Snapshots {
		if snap.ID == p.last {
			sum, err := drivertest.Tree{}.Fingerprint(snap.Root)
			must(p, err)
			return sum
		}
	}
	return "nothing"
}

// swapActiveAndStandby makes the standby active and the active replica a standby.
func (p *pair) swapActiveAndStandby() {
	p.Helper()
	must(p, p.active.p.Seal(p.Context(), p.from, 2))
	must(p, p.standby.p.Revert(p.Context(), p.to, 2, p.last))
	must(p, p.standby.p.Unseal(p.Context(), p.to, 2))
	p.active, p.standby, p.from, p.to = p.standby, p.active, p.to, p.from
}

func (p *pair) activeReplicaRoot() string { return p.active.mustStat(p.from).Root }

// writeNestedFile writes a file below the given number of directories, each with a 100-byte name.
func (p *pair) writeNestedFile(levels int, text string) {
	p.Helper()
	top, err := tree.Open(unix.AT_FDCWD, p.activeReplicaRoot())
	must(p, err)
	defer top.Release()
	at := tree.NewCursor(top)
	defer at.Close()
	for range levels {
		name := strings.Repeat("d", 100)
		if err := at.Dir().Mkdir(name); !errors.Is(err, os.ErrExist) {
			must(p, err)
		}
		must(p, at.Down(name))
	}
	file, err := tree.OpenFile(at.Dir().FD(), "file", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o644)
	must(p, err)
	_, err = file.WriteString(text)
	must(p, errors.Join(err, file.Close()))
}

// TestLongPathsFallBackToFileArchive checks that a snapshot with a long path is sent as a file
// archive, and that later streams are native again from either replica.
func TestLongPathsFallBackToFileArchive(t *testing.T) {
	withDisks(t, 2, func(t *testing.T, disks ...disk) {
		p := &pair{TB: t, active: newFixture(t, disks[0], nil), standby: newFixture(t, disks[1], nil), from: "a1", to: "b1"}
		_, err := p.active.p.Create(t.Context(), newSpecWithEpoch2("a1"))
		must(t, err)
		inRoot := func(name string) string { return filepath.Join(p.activeReplicaRoot(), name) }
		// These are directory depths, at 100 bytes per level. The middle one gives a path of 3,600
		// bytes, which the kernel can send but "btrfs receive" may be unable to use.
		const short, narrow, long = 1, 36, 50
		steps := []struct {
			name   string
			change func()
			asTree bool
		}{
			{"short paths", func() {
				p.writeNestedFile(short, "one")
				must(t, errors.Join(os.WriteFile(inRoot("linked"), randomBytes(mib), 0o644), os.Link(inRoot("linked"), inRoot("again")), os.Mkdir(inRoot("acl"), 0o2750)))
				must(t, unix.Setxattr(inRoot("acl"), "system.posix_acl_default", acl, 0))
				must(t, errors.Join(unix.Setxattr(inRoot("linked"), "user.gone", nil, 0), os.WriteFile(inRoot("acl/old"), nil, 0o600)))
			}, false},
			{"a path that only btrfs receive rejects", func() { p.writeNestedFile(narrow, "one") }, true},
			{"a path that is too long", func() {
				p.writeNestedFile(long, "one")
				must(t, errors.Join(unix.Mknod(inRoot("acl/socket"), unix.S_IFSOCK|0o755, 0), unix.Mkfifo(inRoot("acl/pipe"), 0o600), os.WriteFile(inRoot("acl/new"), nil, 0o600)))
				must(t, errors.Join(unix.Removexattr(inRoot("linked"), "user.gone"), os.Mkdir(inRoot("acl/dir"), 0o700), os.Symlink("x", inRoot("acl/link"))))
				must(t, unix.Setxattr(inRoot("acl/dir"), "security.cairn", []byte("label"), 0))
			}, true},
			{"other files", func() { p.writeNestedFile(short, "two") }, false},
			{"changes to files that an archive created", func() {
				must(t, errors.Join(os.Remove(inRoot("acl/socket")), os.Rename(inRoot("acl/pipe"), inRoot("pipe")), os.Chmod(inRoot("acl/new"), 0o640)))
				must(t, errors.Join(unix.Removexattr(inRoot("acl/dir"), "security.cairn"), os.Rename(inRoot("acl"), inRoot("moved"))))
				must(t, errors.Join(os.WriteFile(inRoot("again"), randomBytes(mib), 0o644), os.Remove(inRoot("linked"))))
			}, false},
			{"roles swapped, other files", func() { p.swapActiveAndStandby(); p.writeNestedFile(short, "three") }, false},
			{"a long path again", func() { p.writeNestedFile(long, "two") }, true},
			{"roles swapped back, other files", func() { p.swapActiveAndStandby(); p.writeNestedFile(short, "four") }, false},
			// The kernel's stream removes a directory tree from the top down, so it contains no
			// long path.
			{"the long path is removed", func() {
				must(t, tree.Remove(t.Context(), unix.AT_FDCWD, inRoot(strings.Repeat("d", 100)), tree.DoAlways))
			}, false},
			{"short paths again", func() { p.writeNestedFile(short, "five") }, false},
		}
		for _, step := range steps {
			step.change()
			if asTree := p.replicateAndVerify(step.name); asTree != step.asTree {
				t.Errorf("%s: sent as a file archive: %t", step.name, asTree)
			}
		}
		c := newFixture(t, disks[1], nil)
		p.writeNestedFile(long, "three")
		p.standby, p.to, p.last = c, "c1", ""
		if !p.replicateAndVerify("full stream to a new standby") {
			t.Error("a long path was sent to a new standby in a native stream, want a file archive")
		}
	})
}

// acl is a default ACL that lets the group read: version 2, with entries for user, group, mask and
// other.
var acl = []byte("\x02\x00\x00\x00" + "\x01\x00\x07\x00\xff\xff\xff\xff" + "\x04\x00\x05\x00\xff\xff\xff\xff" + "\x10\x00\x05\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff")

// TestArchiveSkipsNestedSubvolume checks that a subvolume nested in the data is not sent and does
// not break a stream.
func TestArchiveSkipsNestedSubvolume(t *testing.T) {
	withDisks(t, 2, func(t *testing.T, disks ...disk) {
		a, b := newFixture(t, disks[0], nil), newFixture(t, disks[1], nil)
		root := a.mustCreate("r1", gib/8).Root
		must(t, drivertest.Tree{Deep: "deep"}.Fill(root, "deep"))
		must(t, runCommand("btrfs", "subvolume", "create", filepath.Join(root, "sub/theirs")))
		transfer := func(snap, base cairn.SnapshotID) {
			a.mustSnapshot("r1", snap)
			var stream bytes.Buffer
			must(t, a.p.Send(t.Context(), "r1", drivers.SendSpec{Snapshot: snap, Base: base, Version: 2}, &stream))
			must(t, b.receiveStream("r1", snap, base, &stream))
		}
		transfer("s1", "")
		must(t, runCommand("btrfs", "subvolume", "delete", filepath.Join(root, "sub/theirs")))
		must(t, os.RemoveAll(filepath.Join(root, "sub")))
		transfer("s2", "s1")
	})
}

// TestSendingLongPathToOlderNodeFails checks that Send fails on a long path if the receiver
// supports only native streams.
func TestSendingLongPathToOlderNodeFails(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		must(t, drivertest.Tree{Deep: "deep"}.Fill(f.mustCreate("r1", gib/8).Root, "deep"))
		f.mustSnapshot("r1", "s1")
		expectError(t, "Send of version 1", f.p.Send(t.Context(), "r1", drivers.SendSpec{Snapshot: "s1"}, io.Discard), cairn.ErrNotSupported, "4,096", "upgrade")
	})
}

// TestArchiveRejectsWrongBaseAndTruncation checks that a file archive applies only to its real
// base, regardless of names, and only when it is complete.
func TestArchiveRejectsWrongBaseAndTruncation(t *testing.T) {
	withDisks(t, 2, func(t *testing.T, disks ...disk) {
		a, b := newFixture(t, disks[0], nil), newFixture(t, disks[1], nil)
		for _, f := range []*fixture{a, b} {
			f.mustCreate("r1", gib/8)
			f.writeFile("r1", "one")
			f.mustSnapshot("r1", "s1")
		}
		must(t, drivertest.Tree{Deep: "deep"}.Fill(a.mustStat("r1").Root, "deep"))
		a.mustSnapshot("r1", "s2")
		var sent bytes.Buffer
		must(t, a.p.Send(t.Context(), "r1", drivers.SendSpec{Snapshot: "s2", Base: "s1", Version: 2}, &sent))
		stream := sent.Bytes()
		begin := bytes.Index(stream, []byte("cairn-tree"))
		expectError(t, "Receive on another base", b.receiveStream("r1", "s2", "s1", bytes.NewReader(stream)), cairn.ErrPrecondition)
		expectError(t, "Receive of only the file archive on another base", b.receiveStream("r1", "s2", "s1", bytes.NewReader(stream[begin:])), cairn.ErrPrecondition)
		must(t, a.p.DeleteSnapshot(t.Context(), "r1", 1, "s2"))
		for _, end := range []int{begin + 5, begin + 20, begin + 5_000, len(stream) - 2_000} {
			if err := a.receiveStream("r1", "s2", "s1", bytes.NewReader(stream[:end])); err == nil {
				t.Errorf("Receive of %d bytes of %d succeeded", end, len(stream))
			}
		}
		for _, f := range []*fixture{a, b} {
			list, err := f.p.List(t.Context())
			must(t, err)
			if _, debris, err := f.Survey(list); err != nil || len(debris) > 0 || len(list[0].Snapshots) != 1 {
				t.Errorf("leftovers after rejected streams: %+v, %v, %v", list, debris, err)
			}
		}
		must(t, a.receiveStream("r1", "s2", "s1", bytes.NewReader(stream[begin:])))
		a.expectDataEqualsSnapshot("r1", "s2")
	})
}
