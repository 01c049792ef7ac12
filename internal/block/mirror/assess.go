package mirror

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
)

// LossFlag remembers a failed sync that the replica's own disk could not record. It must outlast the
// process, but need not survive a reboot.
type LossFlag interface {
	Set() error
	IsSet() (bool, error)
	Clear() error
}

var (
	errTruncated = errors.New("the volume's file was truncated")
	errCopied    = errors.New("the volume's file was replaced by a copy")
	errImage     = errors.New("the volume's disk was restored from an earlier image")
)

// detectEarlierImage makes a replica altered if it lacks a term that it has stored. The next session
// records that with its term, which ends the evidence.
func (r *Replica) detectEarlierImage(storedTerm uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.term < storedTerm && !r.header.IsUntracked {
		r.isImage, r.condition, r.failure = true, suspect, errImage
	}
}

// assessStorage sets the condition of a replica that is being opened, and updates its header. It
// trusts the header only as far as the storage is still the one that the header describes.
func (r *Replica) assessStorage() error {
	ctx, h, cfg := context.Background(), &r.header, &r.cfg
	hasLoss, err := r.hasLoss()
	if err != nil {
		return err
	}
	isCacheValid := !hasLoss && (h.Boot == cleanStop || h.Boot == cfg.Boot && (h.Cache == 0 || h.Cache == cfg.Cache))
	recovery, err := r.openLog(ctx, isCacheValid)
	if err != nil {
		return err
	}
	switch {
	case cfg.IsRewritten:
	case cfg.Store.Size() < h.Size:
		r.failure, h.Settled, h.IsPartial = errTruncated, 0, true
	case h.File != "" && h.File != cfg.File:
		// The data and the metadata may have been copied at different times.
		r.failure, err = errCopied, r.stampAllAsUnsettled()
	}
	if recovery.HasLoss {
		r.failure, h.HasLostLog, err = ErrLogDamaged, true, r.stampAllAsUnsettled()
	}
	if err != nil {
		return err
	}
	h.IsAltered = h.IsAltered || r.failure != nil
	h.Admitted, h.Volume = max(h.Admitted, h.Joined), cfg.Volume
	if h.Boot != cleanStop {
		// An image of the running replica has the same header, but lacks the later writes.
		h.Joined = 0
	}
	if r.failure == nil && isCacheValid {
		r.condition, h.Boot = intact, cfg.Boot
	} else {
		h.Boot = ""
		if err := cfg.Store.DropCache(); err != nil {
			return fmt.Errorf("drop the cache: %w", err)
		}
	}
	isReplaced := h.IsAltered || cfg.Store.Size() < h.Size || h.File != "" && h.File != cfg.File
	if err := r.recoverSums(ctx, recovery, isReplaced); err != nil {
		return err
	}
	r.markLost(ctx, recovery.Damaged)
	h.Cache, h.File, h.Size = cfg.Cache, cfg.File, cfg.Store.Size()
	h.Stamped = min(h.Stamped, r.stamps.countStamped(h.Size)) // The file may be shorter now.
	if err := writeHeader(cfg.Metadata, *h); err != nil {
		return err
	}
	return r.clearLoss()
}

// recordFailedSync makes the next Open find the replica suspect.
func (r *Replica) recordFailedSync() error {
	err := r.updateHeader(func(h *header) {
		h.Boot = ""
		if errors.Is(r.syncs.err, cairn.ErrCorrupt) {
			h.Settled, h.Summed, h.IsAltered, h.IsPartial = 0, 0, true, true
		}
	})
	if err == nil || r.cfg.Loss == nil {
		return err
	}
	if flagErr := r.cfg.Loss.Set(); flagErr != nil {
		return fmt.Errorf("%w; %w", err, flagErr)
	}
	return err
}

func (r *Replica) hasLoss() (bool, error) {
	if r.cfg.Loss == nil {
		return false, nil
	}
	return r.cfg.Loss.IsSet()
}

// clearLoss clears the flag. The header must have recorded the loss.
func (r *Replica) clearLoss() error {
	if hasLoss, err := r.hasLoss(); !hasLoss {
		return err
	}
	return r.cfg.Loss.Clear()
}
