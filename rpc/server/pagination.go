package server

import (
	"encoding/base64"
	"fmt"
	"iter"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	// maxPageRows is the maximum and default page size.
	maxPageRows = 1000
	// maxPageBytes ends a page early, so that the response fits into one gRPC message.
	maxPageBytes = 2 << 20
)

// paginate converts up to size rows that follow the page token, and returns the next token. Rows
// must be sorted by key. The token is the key of the previous page's last row, so concurrent
// inserts and deletes never cause another row to be skipped or repeated.
func paginate[R any, M proto.Message](rows iter.Seq[R], size int32, token string, key func(R) string, render func(R) M) (out []M, next string, err error) {
	size, after, err := parsePage(size, token)
	if err != nil {
		return nil, "", err
	}
	var last R
	bytes := 0
	for row := range rows {
		if token != "" && len(out) == 0 && key(row) <= string(after) {
			continue
		}
		if len(out) == int(size) || bytes >= maxPageBytes {
			return out, base64.RawURLEncoding.EncodeToString([]byte(key(last))), nil
		}
		message := render(row)
		out, last, bytes = append(out, message), row, bytes+proto.Size(message)
	}
	return out, "", nil
}

// parsePage returns the effective page size, and the key after which the page starts.
func parsePage(size int32, token string) (int32, []byte, error) {
	if size < 0 {
		return 0, nil, fmt.Errorf("page size %d: must not be negative: %w", size, cairn.ErrInvalid)
	}
	if size == 0 || size > maxPageRows {
		size = maxPageRows
	}
	after, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil {
		return 0, nil, fmt.Errorf("page token: was not issued by this API: %w", cairn.ErrInvalid)
	}
	return size, after, nil
}

// filter yields the rows for which isSelected returns true.
func filter[R any](rows iter.Seq[R], isSelected func(R) bool) iter.Seq[R] {
	return func(yield func(R) bool) {
		for row := range rows {
			if isSelected(row) && !yield(row) {
				return
			}
		}
	}
}

// sharesFromPageToken yields shares starting at a page token that begins with a project and a name.
// It seeks to that position, so a late page costs no more than the first.
func sharesFromPageToken(v *fsm.View, project cairn.ProjectID, token string) iter.Seq[*cairn.Share] {
	// Ignore a decoding error here, because the paginate function reports it.
	key, _ := base64.RawURLEncoding.DecodeString(token)
	from, rest, _ := strings.Cut(string(key), "\x00")
	name, _, _ := strings.Cut(rest, "\x00")
	return v.SharesStartingAt(project, cairn.ProjectID(from), name)
}

// truncateToMessageLimit shortens a list so that the response stays within the clients' message
// size limit. The last element then reports how many were omitted.
func truncateToMessageLimit(texts []string) []string {
	bytes := 0
	for i, text := range texts {
		if bytes += len(text) + 4; bytes > maxPageBytes {
			return append(texts[:i:i], fmt.Sprintf("and %d more", len(texts)-i))
		}
	}
	return texts
}
