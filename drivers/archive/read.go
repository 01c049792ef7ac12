package archive

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Reader reads a stream whose header entry has been validated.
type Reader struct {
	// Base is an unchanged copy of the base, which Apply needs for an incremental Partial stream.
	Base *tree.Dir

	in           *tar.Reader
	version      int
	incremental  bool
	entries      int
	omitted      string // the trailer's description of omitted entries
	applied      *tree.Scope
	hasHardLinks bool
}

// Applied returns a Diff.Scope for the tree and its base, after Apply has succeeded.
func (r *Reader) Applied() *tree.Scope {
	if r.hasHardLinks {
		return nil
	}
	return r.applied
}

// Open reads a stream's header entry. It returns cairn.ErrCorrupt if the stream does not match
// label.
func Open(r io.Reader, label Label) (*Reader, error) {
	in := tar.NewReader(bufio.NewReaderSize(r, 256<<10)) // Buffer the many small reads of tar.Reader.
	h, err := in.Next()
	if err != nil {
		return nil, fmt.Errorf("stream: %w", wrapTruncationError(err))
	}
	for version := 1; version <= Partial; version++ {
		if h.Name != headerEntryName(version) {
			continue
		}
		if got := (Label{h.PAXRecords[recordTo], h.PAXRecords[recordFrom]}); got != label {
			return nil, fmt.Errorf("stream: contains %q based on %q, want %q based on %q: %w", got.Tree, got.Base, label.Tree, label.Base, cairn.ErrCorrupt)
		}
		return &Reader{in: in, version: version, incremental: label.Base != "", entries: 1, applied: &tree.Scope{}}, nil
	}
	return nil, fmt.Errorf("stream: begins with %q, which this binary does not know: %w", tree.Short(h.Name), cairn.ErrCorrupt)
}

func wrapTruncationError(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, tar.ErrHeader) {
		return fmt.Errorf("%w: %w", cairn.ErrCorrupt, err)
	}
	return err
}

// nextEntry returns the next entry, or nil after the trailer of a complete stream.
func (r *Reader) nextEntry() (*tar.Header, error) {
	h, err := r.in.Next()
	if err != nil {
		return nil, fmt.Errorf("stream after %d entries: %w", r.entries, wrapTruncationError(err))
	}
	if r.entries++; h.Name != streamEnd {
		return h, nil
	}
	if h.PAXRecords[recordCount] != strconv.Itoa(r.entries) {
		return nil, fmt.Errorf("stream: %d entries instead of %s: %w", r.entries, h.PAXRecords[recordCount], cairn.ErrCorrupt)
	}
	r.omitted = strings.ToValidUTF8(h.PAXRecords[recordLeft], "?")
	if _, err := r.in.Next(); err != io.EOF {
		return nil, fmt.Errorf("stream: has data after its trailer: %w", errors.Join(cairn.ErrCorrupt, err))
	}
	return nil, nil
}

// Missing tells operators which files of the sender's directory tree were not recreated on the
// receiver. Both fields are empty if the tree is complete.
type Missing struct {
	LeftOut string // entries that the sender omitted from the stream
	Unmade  string // entries that this process lacks the privilege to create
}

func (m Missing) String() string {
	if m.LeftOut != "" && m.Unmade != "" {
		return m.LeftOut + "; " + m.Unmade
	}
	return m.LeftOut + m.Unmade
}

// Apply applies the stream to the directory top, which must contain the base. It does not sync.
// Files of the base are replaced and never modified in place, so they may have hard links
// elsewhere.
func (r *Reader) Apply(ctx context.Context, top *tree.Dir, do tree.Do) (Missing, error) {
	u := &extractor{ctx: ctx, do: do, top: top, base: r.Base, at: tree.NewCursor(top), version: r.version, applied: []*tree.Scope{r.applied}}
	defer u.at.Close()
	if err := u.applyAllEntries(r); err != nil {
		return Missing{}, err
	}
	return Missing{LeftOut: r.omitted, Unmade: u.skipped.String()}, nil
}
