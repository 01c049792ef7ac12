package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ledgers holds the names of the two shares in the group snapshot step. One writer sends numbered
// records to them in turn, and waits for each acknowledgement before it writes the next record.
var ledgers = []string{"debit", "credit"}

// recordsPerPhase is how many records are written before and after the snapshot.
const recordsPerPhase = 50

// demonstrateGroupSnapshot shows that a snapshot of two shares is consistent across both. While a
// client writes numbered records to the shares, it snapshots them as a group and moves one to
// another server. It then creates shares from the snapshot and checks that their records have no
// gap.
func (d *demo) demonstrateGroupSnapshot(ctx context.Context) (string, error) {
	var files []*dav.Client
	defer func() {
		for _, f := range files {
			f.Close()
		}
	}()
	apart := []string(nil)
	for _, name := range ledgers {
		if err := d.runCLI(ctx, nil, append([]string{"share", "create", name, "--size", "1GiB"}, apart...)...); err != nil {
			return "", err
		}
		apart = []string{"--apart-from", name}
		f, err := d.grantAccessAndDialShare(ctx, name)
		if err != nil {
			return "", err
		}
		files = append(files, f)
	}
	if err := d.runCLI(ctx, nil, "group", "create", "books", "--member", ledgers[0], "--member", ledgers[1]); err != nil {
		return "", err
	}
	minRecords, maxRecords, quiesced, err := d.snapshotAndMoveWhileWriting(ctx, files)
	if err != nil {
		return "", err
	}
	if err := d.runCLI(ctx, nil, "group", "create", "copy", "--from-snapshot", "books/noon"); err != nil {
		return "", err
	}
	count, err := d.countRecordsInGroupSnapshot(ctx)
	if err != nil {
		return "", err
	}
	if count < minRecords || count > maxRecords {
		return "", fmt.Errorf("mismatch: the snapshot has %d records; %d were acknowledged before it, and %d after it", count, minRecords, maxRecords)
	}
	for _, group := range []string{"copy", "books"} {
		if err := d.runCLI(ctx, nil, "group", "delete", group, "--with-members", "--snapshots", "--yes"); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("it has exactly the first %d records; writes were paused for %s\nno write failed, even while a share moved", count, roundDuration(quiesced)), nil
}

// grantAccessAndDialShare grants the demo user access to a new share and returns a client for it.
func (d *demo) grantAccessAndDialShare(ctx context.Context, name string) (*dav.Client, error) {
	var access cairnv1.AllowAccessResponse
	if err := d.runCLI(ctx, &access, "access", "allow", name, "user", userName, "rw"); err != nil {
		return nil, err
	}
	var share cairnv1.Share
	if err := d.runCLI(ctx, &share, "share", "show", name); err != nil {
		return nil, err
	}
	url, err := preferredURL(share.GetLocations())
	if err != nil {
		return nil, err
	}
	return d.dialWebDAV(url, access.GetPassword().GetPassword(), 1)
}

// snapshotAndMoveWhileWriting takes a group snapshot and moves a share while records are being
// written. It returns the lower and upper bounds for the number of records in the snapshot, and how
// long writes were quiesced.
func (d *demo) snapshotAndMoveWhileWriting(ctx context.Context, files []*dav.Client) (minRecords, maxRecords int, quiesced time.Duration, err error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var acked atomic.Int64
	wrote := make(chan error, 1)
	enough := make(chan struct{}, 1)
	go func() {
		for n := 0; ; n++ {
			text := contentOfRecord(n)
			if err := files[n%len(files)].Put(ctx, fileNameOfRecord(n), strings.NewReader(text), int64(len(text))); err != nil {
				wrote <- err
				return
			}
			if acked.Add(1)%recordsPerPhase == 0 {
				select {
				case enough <- struct{}{}:
				default:
				}
			}
		}
	}()
	await := func() error {
		select {
		case <-enough:
			return nil
		case err := <-wrote:
			return fmt.Errorf("record %d: %w", acked.Load(), err)
		}
	}
	if err := await(); err != nil {
		return 0, 0, 0, err
	}
	minRecords = int(acked.Load())
	var snapshot cairnv1.GroupSnapshot
	if err := d.runCLI(ctx, &snapshot, "group", "snapshot", "create", "books", "--name", "noon"); err != nil {
		return 0, 0, 0, err
	}
	maxRecords = int(acked.Load()) + 1 // One more record may be stored but not yet acknowledged.
	if err := d.runCLI(ctx, nil, "share", "move", ledgers[0]); err != nil {
		return 0, 0, 0, err
	}
	select { // Discard any progress signal that the writer sent before the share moved.
	case <-enough:
	default:
	}
	return minRecords, maxRecords, time.Duration(snapshot.GetHeldUs()) * time.Microsecond, await()
}

// countRecordsInGroupSnapshot counts the numbered records in the two shares that were created from
// the group snapshot. It returns an error if the sequence has a gap.
func (d *demo) countRecordsInGroupSnapshot(ctx context.Context) (count int, err error) {
	found := make(map[string]bool)
	for _, name := range ledgers {
		files, err := d.grantAccessAndDialShare(ctx, "copy-"+name)
		if err != nil {
			return 0, err
		}
		tree, err := files.List(ctx)
		files.Close()
		if err != nil {
			return 0, err
		}
		for record := range tree.Files {
			found[record] = true
		}
	}
	for found[fileNameOfRecord(count)] {
		count++
	}
	if count != len(found) {
		return 0, errors.New("mismatch: a record is missing that was acknowledged before a later one was written: " + fileNameOfRecord(count))
	}
	return count, nil
}
