package drivertest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Defects in group snapshots, sealing, sending and receiving.
const (
	snapshotsPartOfGroup  defect = "snapshots part of a group"
	sealsNothing          defect = "seals nothing"
	staysSealed           defect = "cannot unseal"
	sendsLive             defect = "sends the live data"
	ignoresBase           defect = "sends from any base"
	deletesSent           defect = "deletes a snapshot during its send"
	neverChanged          defect = "never sees a change"
	receivesTwice         defect = "rereads an existing snapshot"
	receivesAnything      defect = "receives from any base"
	rollsBack             defect = "rolls back diverged data"
	exposesPartialReceive defect = "exposes a partial receive"
	restartsStream        defect = "treats a resumed stream as complete"
	forgetsToAbandon      defect = "abandons nothing"
	receivesUnsealed      defect = "receives unsealed"
	revertDeletesNewer    defect = "destroys newer snapshots"
)

// fakeStream is the fake pool's replication stream: the base snapshot, the resume offset, and the
// data from that offset on.
type fakeStream struct {
	Base string
	Skip int
	Data string
	Sum  int // total size of the data, including the bytes before Skip
}

// CreateGroupSnapshot implements drivers.GroupSnapshotter.
func (p *fakePool) CreateGroupSnapshot(ctx context.Context, members []drivers.SnapshotRequest) error {
	existing := 0
	for _, member := range members {
		m, err := p.readOwnershipMark(member.Replica)
		if err == nil {
			err = p.checkAndRaiseEpoch(ctx, member.Replica, &m, member.Epoch)
		}
		if err == nil && p.defect == snapshotsPartOfGroup {
			_, err = p.CreateSnapshot(ctx, member.Replica, member.Epoch, member.Snapshot)
		}
		if err != nil {
			return err
		}
		if _, ok, err := p.readPath(string(member.Replica) + "/snapshots/" + string(member.Snapshot)); err != nil {
			return err
		} else if ok {
			existing++
		}
	}
	if existing == len(members) {
		return nil
	}
	if existing > 0 {
		return fmt.Errorf("%d of %d are there: %w", existing, len(members), cairn.ErrExists)
	}
	return p.runCancellableStep(ctx, "COMMIT group", func(files map[string]string) {
		for _, member := range members {
			files[string(member.Replica)+"/snapshots/"+string(member.Snapshot)] = files[string(member.Replica)+"/data"]
		}
	})
}

// Seal implements drivers.Sealer.
func (p *fakePool) Seal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	err := p.setSealed(ctx, id, epoch, p.defect != sealsNothing)
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}

// Unseal implements drivers.Sealer.
func (p *fakePool) Unseal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return p.setSealed(ctx, id, epoch, p.defect == staysSealed)
}

func (p *fakePool) setSealed(ctx context.Context, id cairn.ReplicaID, epoch uint64, sealed bool) error {
	m, err := p.readOwnershipMark(id)
	if err != nil {
		return err
	}
	if err := p.checkAndRaiseEpoch(ctx, id, &m, epoch); err != nil {
		return err
	}
	m.Sealed = sealed
	return p.writeOwnershipMark(ctx, id, m)
}

// Revert implements drivers.Reverter.
func (p *fakePool) Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	m, err := p.readOwnershipMark(id)
	if err != nil {
		return err
	}
	if err := p.checkAndRaiseEpoch(ctx, id, &m, epoch); err != nil {
		return err
	}
	text, ok, err := p.readPath(string(id) + "/snapshots/" + string(snap))
	if err == nil && !ok {
		err = cairn.ErrNotFound
	}
	if err != nil {
		return err
	}
	if p.defect != revertsSize {
		text = m.reconcileVolumeSize(text)
	}
	err = p.runCancellableStep(ctx, "COMMIT revert", func(files map[string]string) {
		files[string(id)+"/data"] = text
		if p.defect == revertDeletesNewer {
			maps.DeleteFunc(files, func(path, _ string) bool {
				other, isSnapshot := strings.CutPrefix(path, string(id)+"/snapshots/")
				return isSnapshot && other > string(snap)
			})
		}
	})
	if err != nil {
		return err
	}
	m.Reverted = snap
	return p.writeOwnershipMark(ctx, id, m)
}

// buildStream returns the stream that spec requests.
func (p *fakePool) buildStream(id cairn.ReplicaID, spec drivers.SendSpec) (fakeStream, error) {
	if _, err := p.readOwnershipMark(id); err != nil {
		return fakeStream{}, err
	}
	text, ok, err := p.readPath(string(id) + "/snapshots/" + string(spec.Snapshot))
	if err == nil && p.defect == sendsLive {
		text, _, err = p.readPath(string(id) + "/data")
	}
	if err == nil && !ok {
		err = fmt.Errorf("snapshot: %w", cairn.ErrNotFound)
	}
	if err != nil {
		return fakeStream{}, err
	}
	base := string(id) + "/snapshots/" + string(spec.Base)
	if _, ok, err := p.readPath(base); spec.Base != "" && p.defect != ignoresBase && (err != nil || !ok) {
		return fakeStream{}, fmt.Errorf("base: %w", errors.Join(err, cairn.ErrNotFound))
	}
	w := fakeStream{Base: string(spec.Base), Sum: len(text)}
	if spec.Resume != "" {
		if _, err := fmt.Sscan(spec.Resume, &w.Skip); err != nil || w.Skip > len(text) {
			return fakeStream{}, cairn.ErrInvalid
		}
	}
	w.Data = text[w.Skip:]
	return w, nil
}

// Send implements drivers.Sender.
func (p *fakePool) Send(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec, w io.Writer) error {
	out, err := p.buildStream(id, spec)
	if err != nil {
		return err
	}
	key := string(id) + "/" + string(spec.Snapshot)
	p.mu.Lock()
	p.sending[key]++
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.sending[key]--
	}()
	head, err := json.Marshal(fakeStream{Base: out.Base, Skip: out.Skip, Sum: out.Sum})
	if err != nil {
		return err
	}
	_, err = io.WriteString(w, string(head)+"\n"+out.Data)
	return err
}

// SendSize implements drivers.Sender.
func (p *fakePool) SendSize(_ context.Context, id cairn.ReplicaID, spec drivers.SendSpec) (int64, error) {
	out, err := p.buildStream(id, spec)
	return int64(len(out.Data)) + 1, err
}

// Changed implements drivers.Sender.
func (p *fakePool) Changed(_ context.Context, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error) {
	text, ok, err := p.readPath(string(id) + "/snapshots/" + string(since))
	if err == nil && !ok {
		err = cairn.ErrNotFound
	}
	data, _, dataErr := p.readPath(string(id) + "/data")
	if text == data || p.defect == neverChanged {
		return 0, errors.Join(err, dataErr)
	}
	return int64(len(data)) + 1, errors.Join(err, dataErr)
}

// Receive implements drivers.Receiver. It keeps partial data in a file of the replica until the
// stream is complete.
func (p *fakePool) Receive(ctx context.Context, spec drivers.ReceiveSpec, r io.Reader) error {
	m, err := p.prepareReceive(ctx, spec)
	if err != nil {
		return err
	}
	dir, snap := string(spec.ID), string(spec.Snapshot)
	if _, ok, err := p.readPath(dir + "/snapshots/" + snap); err != nil || ok && p.defect != receivesTwice {
		return err
	}
	stream, readErr := io.ReadAll(r)
	line, data, _ := strings.Cut(string(stream), "\n")
	var head fakeStream
	if err := json.Unmarshal([]byte(line), &head); err != nil || head.Base != string(spec.Base) && p.defect != receivesAnything {
		return fmt.Errorf("stream: %w", errors.Join(err, readErr, cairn.ErrPrecondition))
	}
	partial, _, err := p.readPath(dir + "/incoming/" + snap)
	if err != nil || head.Skip > 0 && head.Skip != len(partial) {
		return errors.Join(err, cairn.ErrPrecondition)
	}
	if p.defect != restartsStream {
		data = partial[:head.Skip] + data
	}
	if readErr != nil || len(data) < head.Sum && p.defect != restartsStream {
		return errors.Join(readErr, io.ErrUnexpectedEOF, p.runCancellableStep(ctx, "keep what arrived", func(files map[string]string) {
			files[dir+"/incoming/"+snap] = data
			if p.defect == exposesPartialReceive {
				files[dir+"/data"] = data
			}
		}))
	}
	m.Ready, m.Sealed = true, p.defect != receivesUnsealed
	live := m.reconcileVolumeSize(data)
	mark, err := json.Marshal(m)
	return errors.Join(err, p.runCancellableStep(ctx, "COMMIT receive", func(files map[string]string) {
		delete(files, dir+"/incoming/"+snap)
		files[dir+"/data"], files[dir+"/snapshots/"+snap], files[dir+"/mark"] = live, data, string(mark)
	}))
}

// prepareReceive validates or creates the destination replica of a stream and returns its ownership
// mark.
func (p *fakePool) prepareReceive(ctx context.Context, spec drivers.ReceiveSpec) (fakeMark, error) {
	m, err := p.readOwnershipMark(spec.ID)
	if errors.Is(err, cairn.ErrNotFound) {
		if spec.Base != "" {
			return m, fmt.Errorf("absent: %w", cairn.ErrPrecondition)
		}
		m = fakeMark{Epoch: spec.Epoch, Size: spec.Size, Volume: spec.Format == cairn.FormatBlock}
		return m, p.writeOwnershipMark(ctx, spec.ID, m)
	}
	if err != nil {
		return m, err
	}
	if err := p.checkAndRaiseEpoch(ctx, spec.ID, &m, spec.Epoch); err != nil {
		return m, err
	}
	dir := string(spec.ID)
	if _, ok, err := p.readPath(dir + "/snapshots/" + string(spec.Snapshot)); err != nil || ok || !m.Ready {
		return m, err
	}
	if spec.Base == "" {
		return m, cairn.ErrExists
	}
	base, ok, err := p.readPath(dir + "/snapshots/" + string(spec.Base))
	if err == nil && !ok && p.defect != receivesAnything {
		err = cairn.ErrPrecondition
	}
	data, _, dataErr := p.readPath(dir + "/data")
	if err == nil && base != data && p.defect != rollsBack && p.defect != receivesAnything {
		err = fmt.Errorf("diverged: %w", cairn.ErrPrecondition)
	}
	return m, errors.Join(err, dataErr)
}

// Partial implements drivers.Receiver.
func (p *fakePool) Partial(_ context.Context, id cairn.ReplicaID) (string, cairn.SnapshotID, error) {
	for _, path := range p.pathsWithPrefix(string(id) + "/incoming/") {
		text, _, err := p.readPath(path)
		return fmt.Sprint(len(text)), cairn.SnapshotID(path[strings.LastIndex(path, "/")+1:]), err
	}
	return "", "", nil
}

// Abandon implements drivers.Receiver.
func (p *fakePool) Abandon(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	m, err := p.readOwnershipMark(id)
	if errors.Is(err, cairn.ErrNotFound) || p.defect == forgetsToAbandon {
		return nil
	}
	if err != nil {
		return err
	}
	if err := p.checkAndRaiseEpoch(ctx, id, &m, epoch); err != nil {
		return err
	}
	toDelete := p.pathsWithPrefix(string(id) + "/incoming/")
	if !m.Ready {
		toDelete = p.pathsWithPrefix(string(id) + "/")
	}
	return p.runCancellableStep(ctx, "abandon", func(files map[string]string) {
		for _, path := range toDelete {
			delete(files, path)
		}
	})
}
