package drivertest

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Exchanger is a pool with all the capabilities needed to migrate a replica to or from another
// driver.
type Exchanger interface {
	drivers.Pool
	drivers.Exchanger
	drivers.Snapshotter
	drivers.Reverter
}

// Exchange sends a replica, snapshot by snapshot, to a pool of another driver. It then makes the
// destination active and sends further snapshots back. After each transfer both snapshots must be
// equal, except for sockets, which are not transferred.
func Exchange(t *testing.T, data Data, from, to Exchanger, id cairn.ReplicaID) {
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	spec := drivers.CreateSpec{ID: id, Epoch: 1, Size: gib / 2, Format: replicaFormat(data)}
	_, err := from.Create(ctx, spec)
	must(err)
	var base cairn.SnapshotID
	for i, content := range []string{"one", "two", "two", "three", "strange", "four"} {
		if i == 3 {
			if pool, ok := from.(drivers.Sealer); ok {
				must(pool.Seal(ctx, id, 1))
			}
			must(to.Revert(ctx, id, 1, base))
			if pool, ok := to.(drivers.Sealer); ok {
				must(pool.Unseal(ctx, id, 1))
			}
			from, to = to, from
		}
		object, err := from.Stat(ctx, id)
		must(err)
		if resizer, ok := from.(drivers.Resizer); ok && i == 4 && spec.Format == cairn.FormatBlock {
			must(resizer.Resize(ctx, id, 1, gib))
		}
		if filler, ok := data.(Stranger); ok && content == "strange" {
			must(filler.FillStrange(object.Root))
		} else {
			must(data.Fill(object.Root, content))
		}
		next := cairn.SnapshotID(fmt.Sprint("s", i))
		source, err := from.CreateSnapshot(ctx, id, 1, next)
		must(err)
		must(sendBetweenPools(t, from, to, spec, next, base))
		got, err := to.Stat(ctx, id)
		must(err)
		received := got.Snapshots[len(got.Snapshots)-1]
		want, err := data.Fingerprint(source.Root)
		must(err)
		want = socketLine.ReplaceAllString(want, "")
		if sum, err := data.Fingerprint(received.Root); err != nil || sum != want || received.ID != next {
			t.Errorf("%s, %s: the receiver has %+v, %v:\n%s", next, content, got, err, diffFingerprints(sum, want))
		}
		base = next
	}
}

// sendBetweenPools streams a snapshot from one pool to the other in the archive format.
func sendBetweenPools(t *testing.T, from, to Exchanger, spec drivers.CreateSpec, snap, base cairn.SnapshotID) error {
	r, w := io.Pipe()
	id, sent := spec.ID, make(chan error, 1)
	go func() {
		sendSpec := drivers.SendSpec{Snapshot: snap, Base: base, Version: to.ExchangeVersion(), Exchange: true}
		err := from.Send(t.Context(), id, sendSpec, w)
		sent <- errors.Join(err, w.CloseWithError(err))
	}()
	err := to.Receive(t.Context(), drivers.ReceiveSpec{CreateSpec: spec, Snapshot: snap, Base: base, Exchange: true}, r)
	if err == nil {
		_, err = io.Copy(io.Discard, r)
	}
	return errors.Join(err, r.CloseWithError(err), <-sent)
}
