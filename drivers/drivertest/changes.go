package drivertest

import (
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// CheckSendReadsOnlyChanges checks that an incremental send of a volume reads and sends only the
// changed blocks. It is for pools whose snapshots share blocks.
func CheckSendReadsOnlyChanges(t *testing.T, p drivers.Pool) {
	const size, changed = 64 << 20, 1 << 20
	object, err := p.Create(t.Context(), drivers.CreateSpec{ID: "v1", Epoch: 1, Size: size, Format: cairn.FormatBlock})
	failOnError(t, err)
	disk, err := os.OpenFile(object.Root, os.O_WRONLY, 0)
	failOnError(t, err)
	defer disk.Close()
	data := make([]byte, size)
	_, _ = rand.Read(data) // crypto/rand.Read never fails.
	for i, write := range []struct{ at, size int64 }{{0, size}, {size / 2, changed}} {
		_, err = disk.WriteAt(data[:write.size], write.at)
		failOnError(t, err)
		_, err = p.(drivers.Snapshotter).CreateSnapshot(t.Context(), "v1", 1, nthSnapshotID(i))
		failOnError(t, err)
	}
	before, sent := BytesRead(t), int64(0)
	spec := drivers.SendSpec{Snapshot: nthSnapshotID(1), Base: nthSnapshotID(0), Version: drivers.StreamVersion(p)}
	failOnError(t, p.(drivers.Sender).Send(t.Context(), "v1", spec, countingWriter{io.Discard, &sent}))
	if read := BytesRead(t) - before; sent > changed+changed/8 || read > 8*changed {
		t.Errorf("%d of %d bytes changed, but %d were sent and %d read", changed, size, sent, read)
	}
}

// BytesRead returns the total number of bytes that this process has read.
func BytesRead(t testing.TB) (n int64) {
	t.Helper()
	text, err := os.ReadFile("/proc/self/io")
	failOnError(t, err)
	_, err = fmt.Sscanf(string(text), "rchar: %d", &n)
	failOnError(t, err)
	return n
}

func failOnError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
