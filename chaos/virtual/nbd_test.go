package virtual

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
)

// nbdExporter is the real NBD server. It leaves imported volumes, which have no file, to a fake.
type nbdExporter struct {
	*nbd.Exporter
	imports *exporter
}

func (e nbdExporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if spec.Root == noFile {
		return e.imports.Export(ctx, spec)
	}
	if err := e.imports.process.injectRuleFault(ctx, e, spec); err != nil {
		return nil, err
	}
	return e.Exporter.Export(ctx, spec)
}

func (e nbdExporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	return errors.Join(e.imports.Unexport(ctx, id), e.Exporter.Unexport(ctx, id))
}

func (e nbdExporter) Exports(ctx context.Context) ([]drivers.ExportSpec, error) {
	imported, importErr := e.imports.Exports(ctx)
	specs, err := e.Exporter.Exports(ctx)
	return append(imported, specs...), errors.Join(importErr, err)
}

// close closes the files of all exports.
func (e nbdExporter) close(ctx context.Context) error {
	specs, err := e.Exports(ctx)
	for _, spec := range specs {
		err = errors.Join(err, e.Unexport(ctx, spec.ID))
	}
	return err
}

func (p *process) servesVolume() bool {
	specs, err := p.nbd.Exporter.Exports(p.ctx)
	p.must(err)
	return slices.ContainsFunc(specs, func(s drivers.ExportSpec) bool {
		return s.Share == volumeID && p.guard.Check(s.ID.Replica, s.Epoch) == nil
	})
}

// nbdConn is a host's connection to one process. It bypasses the simulated network, so it also
// reaches a primary that is partitioned from its cluster. The product's client needs TCP.
type nbdConn struct {
	net.Conn
	server *process
}

// openVolume connects to a volume with NBD_OPT_EXPORT_NAME. It returns nil if the process rejects
// the host.
func (p *process) openVolume(volume cairn.ShareID) *nbdConn {
	return p.openExport(string(volume) + "/" + hostSecret)
}

func (p *process) openExport(name string) *nbdConn {
	const greetingSize, exportInfoSize, fixedNewstyleNoZeroes, optExportName = 18, 10, 3, 1
	conn, accepted := net.Pipe()
	go p.nbd.ServeConn(p.ctx, accepted)
	option := append(binary.BigEndian.AppendUint32(nil, fixedNewstyleNoZeroes), "IHAVEOPT"...)
	option = binary.BigEndian.AppendUint32(option, optExportName)
	option = append(binary.BigEndian.AppendUint32(option, uint32(len(name))), name...)
	c := &nbdConn{conn, p}
	if _, err := io.ReadFull(c, make([]byte, greetingSize)); err != nil || c.exchange(option, make([]byte, exportInfoSize)) != nil {
		_ = c.Close()
		return nil
	}
	return c
}

func (c *nbdConn) exchange(request, response []byte) error {
	if err := c.SetDeadline(time.Now().Add(scale * 10 * time.Second)); err != nil {
		return err
	}
	if _, err := c.Write(request); err != nil {
		return err
	}
	_, err := io.ReadFull(c, response)
	return err
}

// roundTrip reads or writes data. No simulated fault justifies an error reply, so that is a
// violation. The server may only wait or disconnect.
func (c *nbdConn) roundTrip(q nbdclient.Request, data []byte) error {
	q.Length = uint32(len(data))
	request, header := q.Append(nil), make([]byte, nbdclient.ReplySize)
	if q.Command == nbdclient.Write {
		request, data = append(request, data...), nil
	}
	if err := c.exchange(request, header); err != nil {
		return err
	}
	reply, err := nbdclient.ParseReply(header)
	if reply.Error != 0 {
		err = fmt.Errorf("error %d", reply.Error)
	}
	if c.server.dead.Load() {
		return errDead
	}
	if err != nil {
		c.server.world.history.addViolation("NBD request %+v has failed on %s: %v", q, c.server.name, err)
		return err
	}
	_, err = io.ReadFull(c, data)
	return err
}
