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
	// pageRows is the largest page, and that of a request which names no size.
	pageRows = 1000
	// pageBytes ends a page early: an answer must fit into one message.
	pageBytes = 2 << 20
)

// page renders the rows that follow the page token, at most size of them. Rows come in order of key, and the token is the
// key of the last row of the page before, so rows that come and go in between move no other across the border.
func page[R any, M proto.Message](rows iter.Seq[R], size int32, token string, key func(R) string, render func(R) M) (out []M, next string, err error) {
	if size < 0 {
		return nil, "", fmt.Errorf("page size %d: must not be negative: %w", size, cairn.ErrInvalid)
	}
	if size == 0 || size > pageRows {
		size = pageRows
	}
	after, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil {
		return nil, "", fmt.Errorf("page token: was not made by this API: %w", cairn.ErrInvalid)
	}
	var last R
	bytes := 0
	for row := range rows {
		if token != "" && len(out) == 0 && key(row) <= string(after) {
			continue
		}
		if len(out) == int(size) || bytes >= pageBytes {
			return out, base64.RawURLEncoding.EncodeToString([]byte(key(last))), nil
		}
		message := render(row)
		out, last, bytes = append(out, message), row, bytes+proto.Size(message)
	}
	return out, "", nil
}

// filter yields the rows that are selected.
func filter[R any](rows iter.Seq[R], isSelected func(R) bool) iter.Seq[R] {
	return func(yield func(R) bool) {
		for row := range rows {
			if isSelected(row) && !yield(row) {
				return
			}
		}
	}
}

// sharesOnPage skips the shares before a page token that begins with a project and a name, so a late page costs no more than the first.
func sharesOnPage(v *fsm.View, project cairn.ProjectID, token string) iter.Seq[*cairn.Share] {
	key, _ := base64.RawURLEncoding.DecodeString(token) // page refuses a bad one
	from, rest, _ := strings.Cut(string(key), "\x00")
	name, _, _ := strings.Cut(rest, "\x00")
	return v.SharesStartingAt(project, cairn.ProjectID(from), name)
}

// fit cuts a list of texts off before the answer is larger than clients take. The last text then says how many more there are.
func fit(texts []string) []string {
	bytes := 0
	for i, text := range texts {
		if bytes += len(text) + 4; bytes > pageBytes {
			return append(texts[:i:i], fmt.Sprintf("and %d more", len(texts)-i))
		}
	}
	return texts
}
