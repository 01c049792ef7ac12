package mirror

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// This file decides what a replica that opens may trust. Three tables do that in turn: for the page
// cache, for the data, and for the sums.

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

// cacheTable decides whether the writes that were not flushed have survived.
func cacheTable() []row[bool] {
	// The inputs are:
	//   - The LossFlag is set.
	//   - The header records a clean stop.
	//   - The header has this boot's ID. A failed sync that could be recorded has removed that.
	//   - The pool has stayed mounted, as far as that is known.
	return []row[bool]{
		{"unrecorded failed sync", []cell{yes, either, either, either}, false},
		{"clean stop", []cell{no, yes, either, either}, true},
		{"reboot or failed sync", []cell{no, no, no, either}, false},
		{"remount", []cell{no, no, yes, no}, false},
		{"killed process", []cell{no, no, yes, yes}, true},
	}
}

// dataDecision is what a replica assumes about its data.
type dataDecision struct {
	condition condition
	// failure is why the replica may lack flushed writes. It then is altered until it has caught up.
	failure error
	// resetsSettled makes catching up compare every region that was ever written, and stampsAll every
	// region at all.
	resetsSettled, stampsAll bool
}

// dataTable decides which writes the replica has.
func dataTable() []row[dataDecision] {
	hasAll, hasFlushed := dataDecision{condition: intact}, dataDecision{condition: suspect}
	truncated := dataDecision{condition: suspect, failure: errTruncated, resetsSettled: true}
	// The data and the metadata may have been copied at different times.
	copied := dataDecision{condition: suspect, failure: errCopied, stampsAll: true}
	lostLog := dataDecision{condition: suspect, failure: ErrLogDamaged, stampsAll: true}
	lostBoth := dataDecision{condition: suspect, failure: ErrLogDamaged, resetsSettled: true, stampsAll: true}
	// The inputs are:
	//   - The cluster itself may have replaced the file, as in a revert.
	//   - The file is shorter than the header says.
	//   - The file has another identity than the header says.
	//   - The write log has lost durable records.
	//   - The decision of cacheTable.
	return []row[dataDecision]{
		{"unchanged", []cell{no, no, no, no, yes}, hasAll},
		{"lost cache", []cell{no, no, no, no, no}, hasFlushed},
		{"copied", []cell{no, no, yes, no, either}, copied},
		{"truncated", []cell{no, yes, either, no, either}, truncated},
		{"lost log", []cell{no, no, either, yes, either}, lostLog},
		{"truncated, lost log", []cell{no, yes, either, yes, either}, lostBoth},
		{"rewritten", []cell{yes, either, either, no, yes}, hasAll},
		{"rewritten, lost cache", []cell{yes, either, either, no, no}, hasFlushed},
		{"rewritten, lost log", []cell{yes, either, either, yes, either}, lostLog},
	}
}

// sumsDecision is how a replica brings its sums and its record of changes up to date.
type sumsDecision struct {
	// replaysLog restores both from the write log. Otherwise the log becomes incomplete.
	replaysLog bool
	// distrustsRecent makes the regions above the summed era uncertain and changed.
	distrustsRecent bool
	// changesAll makes all of the volume count as changed.
	changesAll bool
}

// sumsTable decides what may have changed since the last checkpoint of the sums.
func sumsTable() []row[sumsDecision] {
	// The inputs are:
	//   - The data is replaced: the replica is altered, its file is not the one that the header
	//     describes, or the header is older than the sums.
	//   - The write log is complete, and the replica has a record of changes.
	//   - The header says that all sums are durable.
	return []row[sumsDecision]{
		{"complete log", []cell{no, yes, either}, sumsDecision{replaysLog: true}},
		{"no log, all stored", []cell{no, no, yes}, sumsDecision{}},
		{"no log", []cell{no, no, no}, sumsDecision{distrustsRecent: true}},
		{"replaced, all stored", []cell{yes, either, yes}, sumsDecision{changesAll: true}},
		{"replaced", []cell{yes, either, no}, sumsDecision{distrustsRecent: true, changesAll: true}},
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
	cache, err := findRow(cacheTable(), hasLoss, h.Boot == cleanStop, h.Boot == cfg.Boot, h.Cache == 0 || h.Cache == cfg.Cache)
	if err != nil {
		return err
	}
	recovery, err := r.openLog(ctx, cache.then)
	if err != nil {
		return err
	}
	isShorter, isCopy := cfg.Store.Size() < h.Size, h.File != "" && h.File != cfg.File
	data, err := findRow(dataTable(), cfg.IsRewritten, isShorter, isCopy, recovery.HasLoss, cache.then)
	if err != nil {
		return err
	}
	if err := r.recoverData(data.then); err != nil {
		return err
	}
	if err := r.loadSums(ctx); err != nil {
		return err
	}
	isReplaced := h.IsAltered || isShorter || isCopy || r.data.HasSums() && h.predates(r.data.LastCheckpoint())
	sums, err := findRow(sumsTable(), isReplaced, recovery.IsComplete && r.data.Changes() != nil, h.IsSummed)
	if err != nil {
		return err
	}
	cfg.Logger.Debug("mirror: opening the replica", "cache", cache.name, "data", data.name, "checksums", sums.name)
	if err := r.recoverSums(ctx, sums.then, recovery); err != nil {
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

// recoverData carries out a decision of dataTable. The caller writes the header.
func (r *Replica) recoverData(d dataDecision) error {
	h := &r.header
	r.condition, r.failure = d.condition, d.failure
	if d.resetsSettled {
		h.Settled, h.IsPartial = 0, true
	}
	if d.stampsAll {
		if err := r.stampAllAsUnsettled(); err != nil {
			return err
		}
	}
	h.IsAltered, h.HasLostLog = h.IsAltered || d.failure != nil, h.HasLostLog || errors.Is(d.failure, ErrLogDamaged)
	h.Admitted, h.Volume = max(h.Admitted, h.Joined), r.cfg.Volume
	if h.Boot != cleanStop {
		// An image of the running replica has the same header, but lacks the later writes.
		h.Joined = 0
	}
	if d.condition != suspect {
		h.Boot = r.cfg.Boot
		return nil
	}
	h.Boot = ""
	if err := r.cfg.Store.DropCache(); err != nil {
		return fmt.Errorf("drop the cache: %w", err)
	}
	return nil
}

// recoverSums carries out a decision of sumsTable. The caller writes the header.
func (r *Replica) recoverSums(ctx context.Context, d sumsDecision, recovery *writelog.Recovery) error {
	if d.distrustsRecent {
		r.distrustRecentSums()
	}
	// After a truncation, copies get stamps below the summed era.
	r.header.IsSummed, r.header.Summed = false, min(r.header.Summed, r.header.Settled)
	if d.changesAll {
		r.data.Changes().AddAll()
	}
	if d.replaysLog {
		r.replayLog(ctx, recovery)
		return nil
	}
	return r.log.MarkIncomplete(ctx)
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
