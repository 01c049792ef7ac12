package webdav

import (
	"fmt"
	"io"
	"net/http"
	"os"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// contentRange is the byte range of a partial PUT, such as one that resumes an interrupted upload
// (RFC 9110, section 14.5).
type contentRange struct {
	isPartial  bool
	start, end int64 // byte offsets in the file; end is inclusive
}

func (q *request) parseContentRange() (p contentRange, err error) {
	header := q.Header.Get("Content-Range")
	if header == "" {
		return contentRange{}, nil
	}
	var total string
	n, err := fmt.Sscanf(header, "bytes %d-%d/%s", &p.start, &p.end, &total)
	if err != nil || n != 3 || p.start < 0 || p.end < p.start || q.ContentLength != p.end-p.start+1 {
		return contentRange{}, newHTTPError(http.StatusBadRequest, "Content-Range: want bytes FIRST-LAST/SIZE, and as many bytes in the request")
	}
	p.isPartial = true
	return p, nil
}

// copyExistingContents copies the current contents of dst into the staged file, and seeks to the
// start of the range.
func (q *request) copyExistingContents(dst entry, file *os.File, space *reservation, p contentRange) error {
	found, err := dst.lstat()
	if err != nil {
		return err
	}
	var old *os.File
	size := int64(0)
	if found.exists {
		if old, err = dst.open(); err != nil {
			return err
		}
		defer old.Close()
		info, err := old.Stat()
		if err != nil {
			return err
		}
		size = info.Size()
	}
	if p.start > size {
		return newHTTPError(http.StatusRequestedRangeNotSatisfiable, fmt.Sprintf("the file has only %d bytes; send what follows them, or the whole file", size))
	}
	// Reserve space for the rest of the file; the request body's space is already reserved.
	if err := space.grow(max(size, p.end+1) - q.ContentLength); err != nil {
		return err
	}
	if old != nil {
		if err := tree.CopyData(q.Context(), file, old, size, true); err != nil {
			return err
		}
	}
	_, err = file.Seek(p.start, io.SeekStart)
	return err
}
