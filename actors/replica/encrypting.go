package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// The primary encrypts its volume in place; internal/block/crypt/DESIGN.md has the protocol.

const (
	// encryptionReportInterval limits the log entries about the progress.
	encryptionReportInterval = 5 * time.Second
	// encryptionPause is the wait for the other replicas. After a failure, it is ten times as long.
	encryptionPause = 500 * time.Millisecond
)

func (m *syncStrategy) isBaseStep(s Step) bool {
	return s.Op == OpSnapshot && m.set.Encryption.Stage == cairn.EncryptionRequested && s.Snapshot == m.set.Encryption.Base
}

// startEncryption takes the base, and asks the cluster to start the encryption while hosts wait.
func (m *syncStrategy) startEncryption(ctx context.Context) error {
	v, e := m.findMirrorVolume(m.id), m.set.Encryption
	term := v.Term() // If the primary is of an earlier term, its snapshot fails.
	_, err := m.cipherOf(ctx, v, e.Key)
	if err == nil {
		err = m.primary.StartEncryption(ctx, e.Base, func() (volume.Encryption, error) { return m.commitEncryption(ctx, v, term) })
	}
	if err != nil && !errors.Is(err, cairn.ErrStale) {
		err = m.failEncryption(context.WithoutCancel(ctx), err)
	}
	if err != nil {
		return err
	}
	return fmt.Errorf("the stage of the encryption has changed: %w", cairn.ErrStale)
}

// commitEncryption returns an error unless the request has certainly been started or withdrawn.
func (m *syncStrategy) commitEncryption(ctx context.Context, v *mirrorVolume, term uint64) (volume.Encryption, error) {
	e := m.set.Encryption
	view, _, err := mirrorCluster{Actor: m.Actor}.proposeAndRead(ctx, &fsm.AdvanceEncryption{
		Node: m.cfg.Node, Replica: m.id, Base: e.Base, From: e.Stage, IsDone: true, Term: term,
	})
	if err != nil {
		return volume.Encryption{}, err
	}
	if now := view.EncryptionOf(m.set.Share); now.Stage == e.Stage && now.Base == e.Base {
		return volume.Encryption{}, errNotPrimary
	}
	return m.readEncryption(ctx, v, view, m.id)
}

// failEncryption has no effect if the encryption has started after all.
func (m *syncStrategy) failEncryption(ctx context.Context, why error) error {
	e := m.set.Encryption
	return m.propose(ctx, &fsm.AdvanceEncryption{Node: m.cfg.Node, Replica: m.id, Base: e.Base, From: e.Stage, Fault: m.faultFromError(cairn.Fault{}, why)})
}

// checkBase returns an error if the active replica lacks the snapshot without which it cannot be
// read, or has one that hosts may have written after.
func (m *syncStrategy) checkBase(ctx context.Context, v *mirrorVolume) error {
	e := m.set.Encryption
	base := m.have.findSnapshot(e.Base)
	switch hasBase := base != nil && base.Ready; {
	case e.Stage == cairn.EncryptionRequested && (hasBase || m.view.Instance(e.Base, m.id) == nil) && m.findPrimary(m.id) != nil:
		if err := m.failEncryption(ctx, errors.New("its primary was interrupted")); err != nil {
			return err
		}
		return fmt.Errorf("the encryption has failed: %w", cairn.ErrStale)
	case e.Stage == cairn.EncryptionRunning && !hasBase && !v.KeyRecord().IsComplete:
		v.lead(0, nil)
		lost := fmt.Errorf("%w: it is partly encrypted, and its snapshot %s is missing", errKey, e.Base)
		if err := m.handOverLostPrimary(ctx, lost); err != nil {
			return err
		}
		return lost
	}
	return nil
}

// continueEncryption starts one encrypter for each term.
func (m *syncStrategy) continueEncryption(v *mirrorVolume) {
	if e := m.set.Encryption; e.Stage == cairn.EncryptionRunning && v.encrypting != m.primary {
		v.encrypting = m.primary
		job := &encrypter{Actor: m.Actor, primary: m.primary, share: m.set.Share}
		job.report = fsm.AdvanceEncryption{Node: m.cfg.Node, Replica: m.id, Base: e.Base, From: e.Stage, Term: v.Term()}
		go job.run(m.primary.Term())
	}
}

// encrypter rewrites the plaintext of a volume during one term. It starts at the beginning, because a
// takeover may have brought back plaintext, as after a forced promotion.
type encrypter struct {
	*Actor
	primary *volume.Primary
	share   cairn.ShareID

	offset     int64
	isCovered  bool
	report     fsm.AdvanceEncryption
	reportedAt time.Time
}

func (e *encrypter) run(ctx context.Context) {
	for ctx.Err() == nil && e.cfg.Viewer.View().EncryptionOf(e.share).Stage == cairn.EncryptionRunning {
		pause, err := e.step(ctx)
		if err != nil {
			pause = 10 * encryptionPause
		}
		if ctx.Err() == nil && !errors.Is(err, cairn.ErrStale) { // Otherwise the term or the stage is ending.
			e.reportProgress(ctx, err)
		}
		if pause > 0 {
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
		}
	}
}

func (e *encrypter) step(ctx context.Context) (pause time.Duration, err error) {
	if !e.isCovered {
		return 0, e.encryptMore(ctx)
	}
	view := e.cfg.Viewer.View()
	if share := view.Share(e.share); share == nil || view.CheckCanFinishEncryption(share) != nil {
		return encryptionPause, nil // The share's condition has the reason.
	}
	finish := e.report
	finish.IsDone = true
	// The stores still have the plaintext of the blocks whose ciphertext is in the write logs.
	if err = e.primary.ApplyLogs(ctx); err == nil {
		err = e.propose(ctx, &finish)
	}
	if errors.Is(err, cairn.ErrBusy) {
		err = nil
	}
	return encryptionPause, err
}

func (e *encrypter) encryptMore(ctx context.Context) error {
	needsBase, err := e.primary.NeedsBase(ctx)
	switch {
	case err != nil:
	case needsBase && e.offset < e.primary.Size():
		e.offset, err = e.primary.EncryptFrom(ctx, e.offset, e.cfg.PaceCopies)
	default:
		err = e.primary.ReleaseBase(ctx)
		e.isCovered = err == nil
	}
	return err
}

func (e *encrypter) reportProgress(ctx context.Context, failure error) {
	stored, now := e.cfg.Viewer.View().EncryptionOf(e.share), e.cfg.Now()
	c := e.report
	if c.Percent = min(99, e.offset*100/e.primary.Size()); e.isCovered {
		c.Percent = 100
	}
	c.Fault = e.faultFromError(stored.Fault, failure)
	isSame := c.Percent == stored.Percent && c.Fault.Code == stored.Fault.Code
	if isSame || stored.Stage != c.From || now.Sub(e.reportedAt).Abs() < encryptionReportInterval {
		return
	}
	e.reportedAt = now
	if err := e.propose(ctx, &c); err != nil && ctx.Err() == nil && !errors.Is(err, cairn.ErrStale) {
		e.cfg.Logger.Warn("encryption: cannot report the progress", "replica", c.Replica, "error", err)
	}
}
