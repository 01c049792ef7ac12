package systemtest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/samba/smbtest"
	"github.com/cairn-storage/cairn/internal/testkit/blockwriter"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	monthFileCount, monthFileSize = 32, 64 << 10
	// clientInterval is the time between two files, and between two bursts of blocks.
	clientInterval = 500 * time.Millisecond
)

// throttleVolumeWriter lets the writer change only a few blocks in each interval.
func (m *month) throttleVolumeWriter() {
	ticks, writer := time.Tick(clientInterval), m.volume.writer
	m.startBackgroundClient(func(ctx context.Context, _ int) error {
		if err := writer.AwaitChanges(ctx, 1); err != nil {
			return err
		}
		return writer.WhilePaused(ctx, func(blockwriter.History) error { <-ticks; return nil })
	})
}

// monthFiles overwrites the files of the share in rotation. It reads each file before it replaces
// it, so a later write never hides a lost one.
type monthFiles struct {
	seed   uint64
	smb    *smbtest.Client
	client *backgroundClient
}

func monthFileName(write int) string { return fmt.Sprint("file-", write%monthFileCount) }

// content returns the data of a write. Restic can neither compress nor deduplicate it.
func (f *monthFiles) content(write int) []byte {
	data := make([]byte, monthFileSize)
	_, _ = rand.NewChaCha8(sha256.Sum256(fmt.Append(nil, f.seed, write))).Read(data) // It never fails.
	return data
}

func (m *month) startFileClient(seed uint64) {
	logins := &smbCluster{m.cluster}
	m.files = &monthFiles{seed: seed, smb: logins.clientFor(logins.grantUserAccess(monthShare, "default", "ann", "rw"))}
	at, ticks := m.awaitSMBLocation(monthShare), time.Tick(clientInterval)
	m.files.client = m.startBackgroundClient(func(ctx context.Context, write int) error {
		<-ticks
		if previous := write - monthFileCount; previous >= 0 {
			if err := m.verifyFile(ctx, at, previous); err != nil {
				return err
			}
		}
		return m.retryDuringFault(ctx, func(ctx context.Context) error {
			return m.files.smb.Write(ctx, at, monthFileName(write), m.files.content(write))
		})
	})
}

// awaitSMBLocation returns the location of a share, once the client can write there.
func (m *month) awaitSMBLocation(name string) (at cairn.ExportLocation) {
	m.waitUntil(stepTimeout, "access to "+name, func(ctx context.Context) (bool, error) {
		var share cairnv1.Share
		if m.mustRun(&share, "share", "show", name); len(share.GetLocations()) == 0 {
			return false, nil
		}
		at.URL = share.GetLocations()[0].GetUrl()
		ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		return true, m.files.smb.Write(ctx, at, "probe", nil)
	})
	return at
}

// retryDuringFault repeats a request that fails during an injected fault.
func (m *month) retryDuringFault(ctx context.Context, request func(context.Context) error) error {
	return local.Await(ctx, "a request over SMB", func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, syncTimeout)
		defer cancel()
		err := request(ctx)
		if err != nil && !m.alarms.isExpected.Load() {
			err = local.Fatal(err)
		}
		return true, err
	})
}

func (m *month) verifyFile(ctx context.Context, at cairn.ExportLocation, write int) error {
	return m.retryDuringFault(ctx, func(ctx context.Context) error {
		got, err := m.files.smb.Read(ctx, at, monthFileName(write))
		if err == nil && !bytes.Equal(got, m.files.content(write)) {
			err = local.Fatal(fmt.Errorf("%s: its %d bytes differ from write %d", monthFileName(write), len(got), write))
		}
		return err
	})
}

// expectFiles checks that a share has the files that the given number of writes have left.
func (m *month) expectFiles(share string, written int) {
	m.run("access allow %s user ann rw", share)
	at := m.awaitSMBLocation(share)
	for write := max(0, written-monthFileCount); write < written; write++ {
		m.mustSucceed(m.verifyFile(m.t.Context(), at, write))
	}
}
