package traffic

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"sync/atomic"
	"syscall"

	"github.com/cairn-storage/cairn/chaos/model"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
)

// Records are written once, and with FUA. The second half of the synchronous volume therefore has
// extents that clients overwrite and trim, mostly without flushing.
const (
	extentsStart   = shareSize / 2
	extentSectors  = 24
	extentCount    = 96
	extentDistance = (shareSize - extentsStart) / extentCount / model.SectorSize // in sectors
	extentWriters  = 3
)

func firstSectorOf(extent int) int64 {
	return extentsStart/model.SectorSize + int64(extent)*extentDistance
}

// extents is what the clients of the extents share.
type extents struct {
	versions atomic.Uint64
	newest   atomic.Int64 // the extent of the newest write
}

// sectorClient uses the extents through its own connection.
type sectorClient struct {
	worker
	*extents
	endpoint  *volumeEndpoint
	own       int  // it writes the extents whose number modulo extentWriters is own
	hasFailed bool // a request has failed since it last read all its extents
}

// addSectorClients adds the writers of the extents and one reader.
func (t *Traffic) addSectorClients(share *Share) error {
	shared := &extents{}
	for own := range extentWriters + 1 {
		a, err := t.newWorker()
		if err != nil {
			return err
		}
		a.pause /= 4
		c := &sectorClient{worker: a, extents: shared, own: own}
		if c.endpoint, err = t.newVolumeEndpoint(share); err != nil {
			return err
		}
		step := c.runRandomRequest
		if own == extentWriters {
			step = c.readNewestExtent
		}
		t.runs = append(t.runs, func(ctx context.Context) { c.repeatWithPauses(ctx, step) })
	}
	return nil
}

// readNewestExtent races with the writers, to see data that is not yet on all replicas.
func (c *sectorClient) readNewestExtent(ctx context.Context) {
	_ = c.endpoint.readExtents(ctx, int(c.newest.Load()), extentCount) // A failed read proves nothing.
}

func (c *sectorClient) runRandomRequest(ctx context.Context) {
	const each = extentCount / extentWriters
	// Prefer the first extents, so that the others stay unchanged through several faults.
	extent := c.random.IntN(1+c.random.IntN(each))*extentWriters + c.own
	var err error
	switch dice := c.random.IntN(100); {
	case c.hasFailed: // Look for damage before overwriting it.
		err = c.endpoint.readExtents(ctx, c.own, extentWriters)
	case dice < 2:
		err = c.endpoint.runAndRecordIO(ctx, model.IO{Kind: model.IOFlush}, nbd.Request{Command: nbd.Flush}, nil)
	case dice < 30:
		err = c.endpoint.readExtents(ctx, c.random.IntN(extentCount), extentCount)
	case dice < 35:
		err = c.change(ctx, extent, nbd.Trim, 0)
	case dice < 40:
		err = c.change(ctx, extent, nbd.WriteZeroes, 0)
	default:
		err = c.change(ctx, extent, nbd.Write, c.versions.Add(1))
	}
	c.hasFailed = err != nil
}

// change overwrites a random part of an extent.
func (c *sectorClient) change(ctx context.Context, extent int, command uint16, version uint64) error {
	skipped := c.random.IntN(extentSectors)
	op := model.IO{
		Kind: model.IOWrite, Sector: firstSectorOf(extent) + int64(skipped), Versions: make([]uint64, 1+c.random.IntN(extentSectors-skipped)), IsFUA: c.withProbability(3),
	}
	q := nbd.Request{Command: command, Offset: uint64(op.Sector) * model.SectorSize, Length: uint32(len(op.Versions)) * model.SectorSize}
	if op.IsFUA {
		q.Flags = nbd.FlagFUA
	}
	var data []byte
	if command == nbd.Write {
		for i := range op.Versions {
			op.Versions[i] = version
			data = append(data, encodeSector(op.Sector+int64(i), version)...)
		}
	}
	c.newest.Store(int64(extent))
	return c.endpoint.runAndRecordIO(ctx, op, q, data)
}

// ReadAllSectors adds a read of all extents of the synchronous volume to the history.
func (t *Traffic) ReadAllSectors(ctx context.Context) error {
	endpoint, err := t.newVolumeEndpoint(t.SynchronousVolume())
	if err != nil {
		return err
	}
	return endpoint.readExtents(ctx, 0, 1)
}

// readExtents reads every step-th extent, from the first on.
func (d *volumeEndpoint) readExtents(ctx context.Context, first, step int) error {
	data := make([]byte, extentSectors*model.SectorSize)
	for extent := first; extent < extentCount; extent += step {
		op := model.IO{Kind: model.IORead, Sector: firstSectorOf(extent), Versions: make([]uint64, extentSectors)}
		if err := d.runAndRecordIO(ctx, op, nbd.Request{Command: nbd.Read, Offset: uint64(op.Sector) * model.SectorSize}, data); err != nil {
			return err
		}
	}
	return nil
}

func (d *volumeEndpoint) runAndRecordIO(ctx context.Context, op model.IO, q nbd.Request, data []byte) error {
	return d.withConnection(ctx, func(c volumeConnection) error {
		op.Call = d.record.Now()
		err := c.execute(ctx, q, data)
		op.Return, op.Outcome = d.record.Now(), model.Known
		if err != nil {
			op.Outcome, op.MayBeInTransit = model.Unknown, c.mayBeInTransit(err)
		} else if op.Kind == model.IORead {
			for i := range op.Versions {
				op.Versions[i] = decodeSector(op.Sector+int64(i), data[i*model.SectorSize:][:model.SectorSize])
			}
		}
		if err == nil || op.Kind == model.IOWrite {
			d.record.updateVolume(func(v *model.VolumeHistory) { v.IOs = append(v.IOs, op) })
		}
		return err
	})
}

// encodeSector fills a sector with its number and a version, or with zeros for version 0.
func encodeSector(number int64, version uint64) []byte {
	if version == 0 {
		return make([]byte, model.SectorSize)
	}
	stamp := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, version), uint64(number))
	return bytes.Repeat(stamp, model.SectorSize/len(stamp))
}

func decodeSector(number int64, data []byte) uint64 {
	if version := binary.BigEndian.Uint64(data); bytes.Equal(data, encodeSector(number, version)) {
		return version
	}
	return model.Garbage
}

// isIOError reports whether err is a reply that a host passes to its applications. After a failed
// connection, or a server's notice that it shuts down, the host repeats the request instead.
func isIOError(err error) bool {
	var errno syscall.Errno
	var failedConnection *net.OpError
	return errors.As(err, &errno) && errno != syscall.ESHUTDOWN && !errors.As(err, &failedConnection)
}
