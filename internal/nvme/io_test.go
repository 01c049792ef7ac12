package nvme

import (
	"bytes"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/nvme/initiator"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

// TestRandomRequestsMatchModel runs concurrent requests, each goroutine in its part of the volume.
func TestRandomRequestsMatchModel(t *testing.T) {
	const workers = 8
	for name, c := range map[string]struct {
		digests              wire.Digests
		sectorSize           int64
		waitsForR2T, isShort bool
	}{
		"plain":             {sectorSize: 512},
		"header digest":     {sectorSize: 512, digests: wire.HeaderDigest},
		"both digests, R2T": {sectorSize: 4096, digests: wire.HeaderDigest | wire.DataDigest, waitsForR2T: true},
		"no memory":         {sectorSize: 512, digests: wire.DataDigest, isShort: true},
		"no memory, R2T":    {sectorSize: 512, waitsForR2T: true, isShort: true},
	} {
		t.Run(name, func(t *testing.T) {
			f, seed := newFixture(t), testseed.Get(t)
			if c.isShort {
				f.target.Memory.Limit = 0
			}
			f.spec.Size, f.spec.SectorSize = workers*maxTransfer, c.sectorSize
			f.must(os.Truncate(f.spec.Root, f.spec.Size))
			f.publish()
			config := f.configFor(writer)
			config.Digests, config.WaitsForR2T = c.digests, c.waitsForR2T
			host, err := f.connectWith(config)
			f.must(err)
			model := make([]byte, f.spec.Size)
			var group sync.WaitGroup
			for i := range int64(workers) {
				group.Go(func() {
					runRandomRequests(t, host, rand.New(rand.NewPCG(seed, uint64(i))), model, i*maxTransfer, c.sectorSize)
				})
			}
			group.Wait()
			if content, err := os.ReadFile(f.spec.Root); err != nil || !bytes.Equal(content, model) {
				t.Errorf("the volume differs from the model: %v", err)
			}
		})
	}
}

func runRandomRequests(t *testing.T, host *initiator.Controller, random *rand.Rand, model []byte, start, sectorSize int64) {
	for range 100 {
		length := sectorSize << random.IntN(int(log2(maxTransfer/sectorSize))+1)
		offset := start + random.Int64N((maxTransfer-length)/sectorSize+1)*sectorSize
		part, err := model[offset:][:length], error(nil)
		switch kind := random.IntN(8); kind {
		case 0:
			clear(part)
			err = host.Zero(t.Context(), offset, length)
		case 1:
			clear(part)
			err = host.Trim(t.Context(), offset, length)
		case 2:
			err = host.Flush(t.Context())
		case 3, 4, 5:
			for i := 0; i < len(part); i += 8 {
				binary.LittleEndian.PutUint64(part[i:], random.Uint64())
			}
			err = host.Write(t.Context(), part, offset, kind == 3)
		default:
			got := make([]byte, length)
			if err = host.Read(t.Context(), got, offset); err == nil && !bytes.Equal(got, part) {
				t.Errorf("%d bytes at %d differ from the model", length, offset)
			}
		}
		if err != nil {
			t.Error(err)
			return
		}
	}
}

func TestInvalidCommandsChangeNothing(t *testing.T) {
	const sectors = testSize / 512
	command := initiator.NewCommand
	ranges := func(first uint64, count uint32) []byte {
		return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint32(make([]byte, 4), count), first)
	}
	for name, c := range map[string]struct {
		host string
		cmd  wire.Command
		data []byte
		want wire.Status
	}{
		"write beyond the end":    {writer, command(wire.OpWrite, 1, sectors), sector("x"), wire.LBAOutOfRange},
		"offset that overflows":   {writer, command(wire.OpWrite, 1, 0, 1<<23), sector("x"), wire.LBAOutOfRange},
		"end that overflows":      {writer, command(wire.OpWriteZeroes, 1, math.MaxUint32, math.MaxUint32, 1), nil, wire.LBAOutOfRange},
		"read across the end":     {writer, command(wire.OpRead, 1, sectors-1, 0, 1), make([]byte, 1024), wire.LBAOutOfRange},
		"short data":              {writer, command(wire.OpWrite, 1, 0, 0, 1), sector("x"), wire.InvalidDataLength},
		"long data":               {writer, command(wire.OpWrite, 1), make([]byte, 1024), wire.InvalidDataLength},
		"no data":                 {writer, command(wire.OpWrite, 1), nil, wire.InvalidDataLength},
		"oversized read":          {writer, command(wire.OpRead, 1, 0, 0, 1023), make([]byte, 2*maxTransfer), wire.InvalidField},
		"another namespace":       {writer, command(wire.OpWrite, 2), sector("x"), wire.InvalidNamespace},
		"unknown opcode":          {writer, command(0x0d, 1), sector("x"), wire.InvalidOpcode},
		"property on I/O queue":   {writer, command(wire.OpFabrics, wire.FabricsGetProperty), nil, wire.InvalidOpcode},
		"second range is invalid": {writer, command(wire.OpDataset, 1, 1, wire.FlagDeallocate), slices.Concat(ranges(0, 8), ranges(sectors, 1)), wire.LBAOutOfRange},
		"missing range":           {writer, command(wire.OpDataset, 1, 1, wire.FlagDeallocate), ranges(0, 8), wire.InvalidDataLength},
		"only a hint":             {writer, command(wire.OpDataset, 1, 0, 1), ranges(0, 8), wire.Success},
		"unused range":            {writer, command(wire.OpDataset, 1, 0, wire.FlagDeallocate), slices.Concat(ranges(8, 8), ranges(0, 8)), wire.Success},
		"reader writes":           {reader, command(wire.OpWrite, 1), sector("x"), wire.WriteProtected},
		"reader zeroes":           {reader, command(wire.OpWriteZeroes, 1), nil, wire.WriteProtected},
		"reader trims":            {reader, command(wire.OpDataset, 1, 0, wire.FlagDeallocate), ranges(0, 8), wire.WriteProtected},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.must(os.WriteFile(f.spec.Root, append(sector("old"), make([]byte, testSize-512)...), 0o600))
			host := f.connect(c.host)
			f.expect("command", host.IO(t.Context(), c.cmd, c.data), c.want)
			f.expect("next command", host.Read(t.Context(), sector(""), 0), wire.Success)
			f.checkOnDisk("old")
		})
	}
}

func TestTrimCountsAsOneOperation(t *testing.T) {
	inBubble(t, func(f *fixture) {
		f.spec.Rate.Operations = 1
		f.publish()
		var ranges []byte
		for first := range uint64(256) {
			ranges = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint32(append(ranges, 0, 0, 0, 0), 1), first)
		}
		host, start := f.connect(writer), time.Now()
		for range 3 {
			f.must(host.IO(f.Context(), initiator.NewCommand(wire.OpDataset, 1, 255, wire.FlagDeallocate), ranges))
		}
		if took := time.Since(start).Round(time.Second); took != 2*time.Second {
			t.Errorf("three trims at one a second took %v", took)
		}
	})
}

func TestDurabilityReachesPrimary(t *testing.T) {
	for name, c := range map[string]struct {
		do   func(*fixture, *initiator.Controller) error
		want []string
	}{
		"write": {func(f *fixture, c *initiator.Controller) error { return f.write(c, "data") }, []string{"data"}},
		"FUA":   {func(f *fixture, c *initiator.Controller) error { return c.Write(f.Context(), sector("data"), 0, true) }, []string{"data", "flush"}},
		"flush": {func(f *fixture, c *initiator.Controller) error { return c.Flush(f.Context()) }, []string{"flush"}},
		"shutdown": {func(f *fixture, c *initiator.Controller) error {
			_, err := c.Admin(f.Context(), initiator.NewCommand(wire.OpFabrics, wire.FabricsSetProperty, 0, wire.PropertyConfig, 1<<14|1), nil)
			return err
		}, []string{"flush"}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(f *fixture) {
				primary, host := f.useGatedPrimary(false), f.connect(writer)
				result := inBackground(func() error { return c.do(f, host) })
				if len(result) > 0 {
					f.Error("the command has completed before the primary")
				}
				close(primary.gate)
				if f.must(<-result); !slices.Equal(primary.recorded(), c.want) {
					f.Errorf("the primary got %q, want %q", primary.recorded(), c.want)
				}
			})
		})
	}
}

// TestChangesWithoutMirrorsAreDurable makes all flushes fail, which reveals the commands that need one.
func TestChangesWithoutMirrorsAreDurable(t *testing.T) {
	f := newFixture(t)
	f.must(f.target.Unexport(t.Context(), f.spec.ID))
	f.must(os.WriteFile(filepath.Join(f.stateDir, "failed-flush-"+string(f.spec.ID.Replica)), []byte("broken\n"+writer), 0o600))
	f.publish()
	host := f.connect(writer)
	f.expect("read", host.Read(t.Context(), sector(""), 0), wire.Success)
	f.expect("write", f.write(host, "data"), wire.InternalError)
	f.expect("write zeroes", host.Zero(t.Context(), 0, 512), wire.InternalError)
}

// A flush that arrives during another one must not share it, because that may lack earlier writes.
func TestLaterFlushesShareTheNextFlush(t *testing.T) {
	inBubble(t, func(f *fixture) {
		primary, host := f.useGatedPrimary(false), f.connect(writer)
		var results []<-chan error
		for range 3 {
			results = append(results, inBackground(func() error { return host.Flush(f.Context()) }))
		}
		close(primary.gate)
		for _, result := range results {
			f.must(<-result)
		}
		if got := primary.recorded(); len(got) != 2 {
			f.Errorf("the primary got %q, want two flushes", got)
		}
	})
}

func TestDiskErrorIsAnIOError(t *testing.T) {
	f := newFixture(t)
	host := f.connect(writer)
	f.must(os.Truncate(f.spec.Root, 0))
	f.expect("read of a truncated volume", host.Read(t.Context(), sector(""), 0), wire.InternalError)
}

func TestQuiesceAndSuspendDelayWrites(t *testing.T) {
	for name, pause := range map[string]func(*fixture) (resume func()){
		"quiesce": func(f *fixture) func() {
			resume, err := f.target.Quiesce(f.Context(), f.spec.ID)
			f.must(err)
			return resume
		},
		"suspend": func(f *fixture) func() {
			f.must(f.target.Suspend(f.Context(), f.spec.ID))
			return f.publish
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(f *fixture) {
				host := f.connect(writer)
				resume := pause(f)
				result := inBackground(func() error { return f.write(host, "new") })
				f.checkOnDisk("")
				resume()
				f.must(<-result)
				f.checkOnDisk("new")
			})
		})
	}
}
