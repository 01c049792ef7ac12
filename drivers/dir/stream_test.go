package dir_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// snapshotAndSend takes a snapshot of r1 and returns its stream.
func snapshotAndSend(t *testing.T, p *dir.Pool, spec drivers.SendSpec) []byte {
	t.Helper()
	_, err := p.CreateSnapshot(t.Context(), "r1", 1, spec.Snapshot)
	must(t, err)
	var stream bytes.Buffer
	must(t, p.Send(t.Context(), "r1", spec, &stream))
	return stream.Bytes()
}

// receiveAndStat receives a stream as a snapshot of r2, and returns the state of r2.
func receiveAndStat(t *testing.T, p *dir.Pool, snap, base cairn.SnapshotID, stream []byte) drivers.Object {
	t.Helper()
	spec := drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}, Snapshot: snap, Base: base}
	must(t, p.Receive(t.Context(), spec, bytes.NewReader(stream)))
	object, err := p.Stat(t.Context(), "r2")
	must(t, err)
	return object
}

// TestReceiveAcceptsOldestStreamFormat receives two streams that were recorded with the first Cairn
// release. One is a full stream, and the other an incremental stream without the directory "sub".
func TestReceiveAcceptsOldestStreamFormat(t *testing.T) {
	p, _ := openTestPool(t, nil)
	want := t.TempDir()
	defer makeDirsRemovable(want)
	base := cairn.SnapshotID("")
	for i, snap := range []cairn.SnapshotID{"s1", "s2"} {
		file, err := os.Open(filepath.Join("testdata/release", string(snap)+".tar.gz"))
		must(t, err)
		defer file.Close()
		unpacked, err := gzip.NewReader(file)
		must(t, err)
		stream, err := io.ReadAll(unpacked)
		must(t, err)
		object := receiveAndStat(t, p, snap, base, stream)
		must(t, drivertest.Tree{}.Fill(want, string(snap)))
		if snap == "s2" {
			must(t, os.RemoveAll(filepath.Join(want, "sub")))
		}
		// The mode and time of the roots come from the test's directory, so normalize them.
		for _, root := range []string{want, object.Snapshots[i].Root} {
			must(t, errors.Join(os.Chmod(root, 0o755), os.Chtimes(root, time.Unix(0, 0), time.Unix(0, 0))))
		}
		if got, want := fingerprintTree(t, object.Snapshots[i].Root), fingerprintTree(t, want); got != want {
			t.Errorf("%s holds\n%s\nwant\n%s", snap, got, want)
		}
		base = snap
	}
}

func fingerprintTree(t *testing.T, root string) string {
	t.Helper()
	print, err := drivertest.Tree{}.Fingerprint(root)
	must(t, err)
	return print
}

// TestSendDefaultsToOldestStreamVersion checks that a receiver that specifies no stream version
// gets only records that the first release understands.
func TestSendDefaultsToOldestStreamVersion(t *testing.T) {
	t.Parallel()
	p, _ := openTestPool(t, nil)
	must(t, drivertest.Tree{}.FillStrange(createReplica(t, p, "r1").Root))
	stream := tar.NewReader(bytes.NewReader(snapshotAndSend(t, p, drivers.SendSpec{Snapshot: "s1"})))
	known := []string{"CAIRN.base", "CAIRN.snapshot", "CAIRN.gone", "CAIRN.entries", "CAIRN.left", "path", "linkpath", "mtime", "size", "uid", "gid"}
	for first := true; ; first = false {
		h, err := stream.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		must(t, err)
		if first && h.Name != "cairn-dir-stream-1" {
			t.Fatalf("the stream begins with %q", h.Name)
		}
		for _, record := range slices.Sorted(maps.Keys(h.PAXRecords)) {
			if !slices.Contains(known, record) && !strings.HasPrefix(record, "SCHILY.xattr.") {
				t.Errorf("%.40q has record %q", h.Name, record)
			}
		}
		if left := h.PAXRecords["CAIRN.left"]; h.Name == "cairn-dir-end" && (!strings.Contains(left, "S.agent") || !strings.Contains(left, "a=b")) {
			t.Errorf("LeftOut = %q, want the socket and the attributes whose names cannot be written", left)
		}
	}
}

// TestSocketIsOmittedFromStream checks that a socket, which is useless without its process, is
// omitted and reported. Other files must still be sent, and the file that the socket replaced must
// be removed.
func TestSocketIsOmittedFromStream(t *testing.T) {
	source, _ := openTestPool(t, nil)
	root := createReplica(t, source, "r1").Root
	p, path := openTestPool(t, nil)
	agent := filepath.Join(root, "agent")
	must(t, os.WriteFile(agent, []byte("text"), 0o644))
	if left := receiveAndStat(t, p, "s1", "", snapshotAndSend(t, source, drivers.SendSpec{Snapshot: "s1", Version: 2})).LeftOut; left != "" {
		t.Errorf("LeftOut = %q, want it empty", left)
	}
	must(t, os.Remove(agent))
	must(t, unix.Mknod(agent, unix.S_IFSOCK|0o755, 0))
	for i, snap := range []cairn.SnapshotID{"s2", "s3"} { // In s3 the socket is unchanged, but must still be reported.
		must(t, os.WriteFile(filepath.Join(root, string(snap)), nil, 0o644))
		base := []cairn.SnapshotID{"s1", "s2"}[i]
		object := receiveAndStat(t, p, snap, base, snapshotAndSend(t, source, drivers.SendSpec{Snapshot: snap, Base: base, Version: 2}))
		if object.LeftOut != "agent (a socket)" {
			t.Errorf("%s: LeftOut = %q, want the socket", snap, object.LeftOut)
		}
		names, err := os.ReadDir(filepath.Join(path, "r2/snapshots", string(snap)))
		if err != nil || len(names) != i+1 {
			t.Errorf("%s has %v (%v); want no agent", snap, names, err)
		}
	}
}

// TestHolesAreNotSent checks that the stream of a sparse file contains only its data.
func TestHolesAreNotSent(t *testing.T) {
	p, _ := openTestPool(t, nil)
	image := filepath.Join(createReplica(t, p, "r1").Root, "image")
	must(t, os.WriteFile(image, []byte("begin"), 0o644))
	must(t, os.Truncate(image, 512<<20))
	stream := snapshotAndSend(t, p, drivers.SendSpec{Snapshot: "s1", Version: 2})
	size, err := p.SendSize(t.Context(), "r1", drivers.SendSpec{Snapshot: "s1", Version: 2})
	if err != nil || len(stream) > 64<<10 || size > 64<<10 {
		t.Errorf("stream of a sparse file without data has %d bytes; SendSize() = %d, %v", len(stream), size, err)
	}
	object := receiveAndStat(t, p, "s1", "", stream)
	var st unix.Stat_t
	must(t, unix.Stat(filepath.Join(object.Root, "image"), &st))
	if st.Size != 512<<20 || st.Blocks*512 > 64<<10 {
		t.Errorf("received file has %d bytes and occupies %d", st.Size, st.Blocks*512)
	}
	used, err := p.Usage(t.Context(), "r2")
	if err != nil || used != 512<<20 {
		t.Errorf("Usage() = %d, %v; want the apparent size, because clients may fill the holes", used, err)
	}
}

// TestUnchangedFilesAreReadOnlyOnce checks that the Changed method stops rereading unchanged files.
// It must read them once in two cases: after a restart, and if they were written just before the
// snapshot.
func TestUnchangedFilesAreReadOnlyOnce(t *testing.T) {
	t.Run("after a restart", func(t *testing.T) { testUnchangedFilesAreReadOnlyOnce(t, true) })
	t.Run("written right before the snapshot", func(t *testing.T) { testUnchangedFilesAreReadOnlyOnce(t, false) })
}

func testUnchangedFilesAreReadOnlyOnce(t *testing.T, restart bool) {
	const size = 8 << 20
	config := dir.Config{Path: filepath.Join(t.TempDir(), "pool"), PoolID: poolID}
	p, err := dir.Open(t.Context(), config)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(createReplica(t, p, "r1").Root, "large"), bytes.Repeat([]byte("x"), size), 0o644))
	_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
	must(t, err)
	if restart {
		must(t, p.Close())
		p, err = dir.Open(t.Context(), config)
		must(t, err)
	}
	defer func() { must(t, p.Close()) }()
	// Recently written files are always read, so retry until the file is old enough.
	for until := time.Now().Add(10 * time.Second); time.Now().Before(until); {
		before := drivertest.BytesRead(t)
		changed, err := p.Changed(t.Context(), "r1", "s1")
		must(t, err)
		if changed != 0 {
			t.Fatalf("%d bytes have changed", changed)
		}
		if drivertest.BytesRead(t)-before < size/2 {
			return
		}
	}
	t.Error("idle data is read again by every call")
}
