package mirror

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// This file applies the write log of a closed replica.

// ReplayOptions control ReplayLog.
type ReplayOptions struct {
	// Force applies the intact records of a damaged log.
	Force bool
	// KeepLog leaves an intact log unchanged, so that a later recovery has its sums and its position.
	KeepLog bool
}

// Replayed is the result of ReplayLog.
type Replayed struct {
	Written int64
	// Flush orders the replicas of FlushTerm by their last flush.
	FlushTerm, Flush uint64
	// IsLogKept is false if the caller may delete the log.
	IsLogKept bool
	// Loss is empty unless the replay was forced.
	Loss ReplayLoss
}

// ReplayLoss describes the writes that a forced replay has given up. It cannot include those of the
// last flush whose headers are damaged, because those look as if they had never been written.
type ReplayLoss struct {
	// Blocks lack the writes that the log had for them.
	Blocks block.Ranges
	// HasUnknown is set if records are missing or unreadable, so that any block may lack a write.
	HasUnknown bool
}

// ReplayLog makes the store of a closed replica complete. Without a log, file and store are nil.
func ReplayLog(ctx context.Context, metadata File, file writelog.File, store writelog.Store, opts ReplayOptions) (Replayed, error) {
	return replayClosed(ctx, metadata, file, writelog.Config{Store: store}, opts)
}

func replayClosed(ctx context.Context, metadata File, file writelog.File, cfg writelog.Config, opts ReplayOptions) (Replayed, error) {
	h, isValid, err := readHeader(metadata)
	if err != nil {
		return Replayed{}, err
	}
	// After a failed sync, the cache may have records that the disk lacks. The replay would mark them
	// as durable, and after a power failure they would hide the flushed data of their blocks.
	if file != nil {
		if err := file.DropCache(); err != nil {
			return Replayed{}, fmt.Errorf("write log: %w", err)
		}
	}
	log, salvaged := writelog.New(cfg), &salvagedLog{File: file}
	if opts.Force && file != nil {
		file = salvaged
	}
	recovery, err := loadLog(ctx, log, file, &h)
	if err != nil {
		return Replayed{}, err
	}
	salvaged.isLoaded = true
	hasUnknownLoss := h.HasLostLog || salvaged.hasGaps || recovery.HasLoss
	isDamaged := hasUnknownLoss || len(recovery.Damaged) > 0
	if isDamaged && !opts.Force {
		return Replayed{}, ErrLogDamaged
	}
	log.Discard(recovery.Damaged)
	status := log.Status()
	result := Replayed{
		Written: int64(status.Blocks) * blockSize, FlushTerm: Era(status.Position.Era).term(), Flush: status.Position.Seq,
		IsLogKept: opts.KeepLog && status.IsEnabled && !isDamaged,
	}
	if isDamaged {
		result.Loss = ReplayLoss{block.Union(recovery.Damaged, recovery.Torn), hasUnknownLoss}
	}
	apply := log.Replay
	if result.IsLogKept {
		apply = log.Apply
	}
	if !isValid || h.Log == 0 && !isDamaged {
		return result, apply(ctx)
	}
	interim := h
	if interim.Boot = ""; isDamaged { // Nothing else would record a failed sync, or the loss.
		interim.File, interim.HasLostLog = replacedFile, false
		h = interim
	}
	if err := writeHeader(metadata, interim); err != nil {
		return Replayed{}, err
	}
	if err := apply(ctx); err != nil {
		return Replayed{}, err
	}
	if !result.IsLogKept {
		h.Log = 0
	}
	return result, writeHeader(metadata, h)
}

// salvagedLog returns zeros for bad sectors, so that the other records can be applied.
type salvagedLog struct {
	writelog.File
	hasGaps bool
	// isLoaded ends that, because only loading verifies records. Later zeros would reach the store.
	isLoaded bool
}

func (l *salvagedLog) Read(ctx context.Context, p []byte, offset int64) error {
	for r := range (block.Ranges{{Start: offset, End: offset + int64(len(p))}}).Pieces(blockSize) {
		part := p[r.Start-offset : r.End-offset]
		if err := l.File.Read(ctx, part, r.Start); errors.Is(err, syscall.EIO) && !l.isLoaded {
			clear(part)
			l.hasGaps = true
		} else if err != nil {
			return err
		}
	}
	return nil
}

// replacedFile is a header.File that makes a replica open like a copy.
const replacedFile = "replaced"
