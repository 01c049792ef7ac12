package sandbox

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// OpenFiles implements drivers.OpenFileManager for the server's SMB shares.
func (s *Sandbox) OpenFiles(ctx context.Context, query drivers.OpenFilesQuery) (files []drivers.OpenFile, err error) {
	err = s.call(ctx, "openfiles", query, &files)
	return files, err
}

func (c *child) openFiles(ctx context.Context, query drivers.OpenFilesQuery) (files []drivers.OpenFile, err error) {
	err = c.withExporter(cairn.ProtocolSMB, func(e drivers.Exporter) error {
		manager, ok := e.(drivers.OpenFileManager)
		if !ok {
			return fmt.Errorf("open files: %w", cairn.ErrNotSupported)
		}
		files, err = manager.OpenFiles(ctx, query)
		return err
	})
	return files, err
}
