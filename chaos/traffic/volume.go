package traffic

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/model"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Layout of the test records on a volume. Record number n occupies a fixed-size block at a position
// derived from n. A block starts with a header: a magic number, the lengths of the name and
// content, and the content's checksum, which detects torn records.
const (
	blockSize     = 8 << 10
	blockMagic    = 0x43524e31
	headerSize    = 4 + 2 + 2 + 16
	blocksPerRead = 128 // number of blocks per read request
	attachedHost  = "chaos"
)

// volumeConnection is a client's connection to a volume, over any protocol.
type volumeConnection interface {
	size() int64
	// execute runs a request. data is the content of a write, or the buffer of a read.
	execute(ctx context.Context, q nbd.Request, data []byte) error
	// mayBeInTransit reports whether a write that has failed could still overwrite later ones.
	mayBeInTransit(err error) bool
	close()
}

// volumeEndpoint accesses the records on a volume. Like a host, it reattaches the volume
// after losing the connection.
type volumeEndpoint struct {
	api    *client.Client
	share  *Share
	ca     *x509.CertPool
	record *Record
	nvme   *nvmeHost

	mu     sync.Mutex
	client volumeConnection // nil while there is no connection
}

func (t *Traffic) newVolumeEndpoint(share *Share) (*volumeEndpoint, error) {
	ca := x509.NewCertPool()
	if !ca.AppendCertsFromPEM(t.config.API.CA) {
		return nil, errors.New("the CA of the cluster has no certificate")
	}
	endpoint := &volumeEndpoint{api: t.API(), share: share, ca: ca, record: t.Record, nvme: &t.nvme}
	t.endpoints = append(t.endpoints, endpoint)
	return endpoint, nil
}

// withConnection attaches the volume if necessary and calls do. After an error it closes the
// connection, because the request's outcome is unknown.
func (d *volumeEndpoint) withConnection(ctx context.Context, do func(volumeConnection) error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.client == nil {
		client, err := d.connect(ctx)
		if err != nil {
			return err
		}
		d.client = client
	}
	err := do(d.client)
	if d.share.IsSynchronous && isIOError(err) {
		message := fmt.Sprintf("at %s: %v", d.record.Now().Round(time.Millisecond), err)
		d.record.updateVolume(func(v *model.VolumeHistory) { v.Errors = append(v.Errors, message) })
	}
	if err != nil {
		d.client.close()
		d.client = nil
	}
	return err
}

func (d *volumeEndpoint) connect(ctx context.Context) (volumeConnection, error) {
	call, request := d.record.Now(), &cairnv1.AttachVolumeRequest{Volume: d.share.ID, Host: attachedHost}
	if d.share.Protocol == cairn.ProtocolNVMe {
		request.Initiator, request.Paths = attachedNQN, "followed"
	}
	resp, err := d.api.Volumes().AttachVolume(ctx, request)
	if err != nil {
		return nil, err
	}
	if d.share.IsSynchronous {
		attachment := model.Attachment{ID: resp.GetAttachment().GetId(), Call: call, Return: d.record.Now()}
		d.record.updateVolume(func(v *model.VolumeHistory) { v.Attachments = append(v.Attachments, attachment) })
	}
	urls := resp.GetAttachment().GetUrls()
	switch {
	case len(urls) == 0:
		return nil, fmt.Errorf("volume %s: is not served: %w", d.share.Name, cairn.ErrUnavailable)
	case d.share.Protocol == cairn.ProtocolNVMe:
		return d.nvme.connect(resp.GetAttachment().GetConnection().GetData(), d)
	}
	client, err := nbd.Dial(ctx, urls[0], d.ca, putTimeout)
	return nbdConnection{client}, err
}

// Put implements Endpoint.
func (d *volumeEndpoint) Put(ctx context.Context, name string, content []byte) (Committer, error) {
	at, err := strconv.ParseInt(strings.TrimPrefix(name, recordPrefix), 10, 64)
	if err != nil || headerSize+len(name)+len(content) > blockSize {
		return Committer{}, fmt.Errorf("%s: cannot be stored in a block of the volume", name)
	}
	return Committer{}, d.withConnection(ctx, func(c volumeConnection) error {
		if (at+1)*blockSize > d.recordSpace(c) {
			return fmt.Errorf("%s: %w", name, cairn.ErrNoSpace)
		}
		return c.execute(ctx, nbd.Request{Command: nbd.Write, Flags: nbd.FlagFUA, Offset: uint64(at * blockSize), Length: blockSize}, encodeRecordBlock(name, content))
	})
}

// recordSpace returns how many bytes at the start of the volume may hold records.
func (d *volumeEndpoint) recordSpace(c volumeConnection) int64 {
	if d.share.IsSynchronous {
		return extentsStart
	}
	return c.size()
}

func encodeRecordBlock(name string, content []byte) []byte {
	p := binary.BigEndian.AppendUint32(make([]byte, 0, blockSize), blockMagic)
	p = binary.BigEndian.AppendUint16(p, uint16(len(name)))
	p = binary.BigEndian.AppendUint16(p, uint16(len(content)))
	p = append(append(append(p, Sum(content)...), name...), content...)
	return p[:blockSize]
}

// RecordsOn returns the intact records in a volume image. A partial image must start at a block
// boundary.
func RecordsOn(disk []byte) map[string][]byte {
	found := map[string][]byte{}
	for ; len(disk) >= blockSize; disk = disk[blockSize:] {
		if binary.BigEndian.Uint32(disk) != blockMagic {
			continue
		}
		name, size := int(binary.BigEndian.Uint16(disk[4:])), int(binary.BigEndian.Uint16(disk[6:]))
		if headerSize+name+size > blockSize {
			continue
		}
		content := disk[headerSize+name:][:size]
		if Sum(content) == string(disk[8:headerSize]) {
			found[string(disk[headerSize:][:name])] = bytes.Clone(content)
		}
	}
	return found
}

// Get implements Endpoint.
func (d *volumeEndpoint) Get(ctx context.Context, name string) ([]byte, error) {
	all, err := d.readAllRecords(ctx)
	if content, ok := all[name]; ok || err != nil {
		return content, err
	}
	return nil, fmt.Errorf("%s: %w", name, cairn.ErrNotFound)
}

// List implements Endpoint.
func (d *volumeEndpoint) List(ctx context.Context) ([]string, error) {
	all, err := d.readAllRecords(ctx)
	names := make([]string, 0, len(all))
	for name := range all {
		names = append(names, name)
	}
	return names, err
}

// readAllRecords reads every block that may contain a record.
func (d *volumeEndpoint) readAllRecords(ctx context.Context) (map[string][]byte, error) {
	var disk []byte
	err := d.withConnection(ctx, func(c volumeConnection) error {
		end := min(d.recordSpace(c)/blockSize, int64(d.share.records.Load())+1) * blockSize
		disk = make([]byte, end)
		for at := int64(0); at < end; at += blocksPerRead * blockSize {
			if err := c.execute(ctx, nbd.Request{Command: nbd.Read, Offset: uint64(at)}, disk[at:min(at+blocksPerRead*blockSize, end)]); err != nil {
				return err
			}
		}
		return nil
	})
	return RecordsOn(disk), err
}

// Close implements Endpoint.
func (d *volumeEndpoint) Close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.client != nil {
		d.client.close()
	}
}
