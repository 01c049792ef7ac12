package lvm_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// An interrupted stream resumes at the offset that it reached, without sending the earlier data
// again.
func TestReceiveResumesInterruptedStream(t *testing.T) {
	l := newFixture(t)
	const size = 32 << 20
	object, err := l.p.Create(t.Context(), drivers.CreateSpec{ID: "v1", Epoch: 1, Size: size, Format: cairn.FormatBlock})
	must(t, err)
	_, err = l.p.CreateSnapshot(t.Context(), "v1", 1, "s1")
	must(t, err)
	stream := func(spec drivers.SendSpec) []byte {
		t.Helper()
		var b bytes.Buffer
		must(t, l.p.Send(t.Context(), "v1", spec, &b))
		return b.Bytes()
	}
	receive := func(snap, base cairn.SnapshotID, stream []byte) error {
		return l.p.Receive(t.Context(), drivers.ReceiveSpec{
			CreateSpec: drivers.CreateSpec{ID: "r2", Epoch: 1, Size: size, Format: cairn.FormatBlock}, Snapshot: snap, Base: base,
		}, bytes.NewReader(stream))
	}
	for i, snap := range []cairn.SnapshotID{"s2", "s3"} {
		base := []cairn.SnapshotID{"", "s2"}[i]
		disk, err := os.OpenFile(object.Root, os.O_RDWR, 0)
		must(t, err)
		_, err = disk.Write(bytes.Repeat([]byte(snap), size/4>>i))
		must(t, errors.Join(err, disk.Close()))
		_, err = l.p.CreateSnapshot(t.Context(), "v1", 1, snap)
		must(t, err)
		full := stream(drivers.SendSpec{Snapshot: snap, Base: base})
		if err := receive(snap, base, full[:len(full)*3/4]); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("Receive of three quarters: %v", err)
		}
		token, partial, err := l.p.Partial(t.Context(), "r2")
		if err != nil || token == "" || partial != snap {
			t.Fatalf("Partial: %q, %s, %v; want %s", token, partial, err, snap)
		}
		rest := stream(drivers.SendSpec{Snapshot: snap, Base: base, Resume: token})
		if len(rest) > len(full)/2 {
			t.Errorf("full stream has %d bytes, resumed stream %d", len(full), len(rest))
		}
		if other := stream(drivers.SendSpec{Snapshot: snap, Base: "s1", Resume: token}); len(other) < len(full)/2 {
			t.Errorf("stream with another base was resumed (%d bytes), want a complete one", len(other))
		}
		must(t, receive(snap, base, rest))
		if token, _, err := l.p.Partial(t.Context(), "r2"); token != "" || err != nil {
			t.Errorf("Partial() after a complete receive = %q, %v", token, err)
		}
		must(t, l.p.Revert(t.Context(), "r2", 1, snap))
		copied, err := l.p.Stat(t.Context(), "r2")
		must(t, err)
		want, wantErr := os.ReadFile(object.Root)
		got, gotErr := os.ReadFile(copied.Root)
		if must(t, errors.Join(wantErr, gotErr)); !bytes.Equal(got, want) {
			t.Errorf("%s differs from the snapshot that was sent", snap)
		}
	}
	if err := l.p.Send(t.Context(), "v1", drivers.SendSpec{Snapshot: "s2", Resume: "noise"}, io.Discard); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("Send with an invalid token: %v", err)
	}
}
