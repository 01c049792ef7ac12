package drivers

import (
	"context"
	"time"

	"github.com/cairn-storage/cairn"
)

// OpenFile is one handle that a client has for a file or directory.
type OpenFile struct {
	Path     string // relative to the share's root; a stream's name follows a colon
	User     string
	Client   string // IP address
	CanWrite bool
	OpenedAt time.Time
}

// OpenFilesQuery selects open files of a share.
type OpenFilesQuery struct {
	Share cairn.ShareID
	// Path selects a file with its streams, or a directory with everything below it. Case is
	// ignored. An empty Path or User selects all.
	Path, User string
	// ShouldClose closes the selected files.
	ShouldClose bool
}

// OpenFileManager is implemented by servers that know which files their clients have open.
type OpenFileManager interface {
	// OpenFiles returns the selected files, sorted by path. It returns cairn.ErrUnavailable if the
	// server does not export the share.
	OpenFiles(ctx context.Context, query OpenFilesQuery) ([]OpenFile, error)
}
