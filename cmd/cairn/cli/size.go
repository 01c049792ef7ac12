package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// sizeFlag is a flag value for a size in bytes.
type sizeFlag int64

func (s *sizeFlag) String() string {
	if *s == 0 {
		return ""
	}
	return cairn.FormatSize(int64(*s))
}

func (s *sizeFlag) Type() string { return "SIZE" }

func (s *sizeFlag) Set(text string) error {
	n, err := parseSize(text)
	*s = sizeFlag(n)
	return trimErrInvalidSuffix(err)
}

// minUnitlessSize is the smallest size accepted without a unit. A smaller number suggests a
// forgotten unit.
const minUnitlessSize = 1 << 20

// parseSize is like cairn.ParseSize, but rejects small numbers without a unit.
func parseSize(text string) (int64, error) {
	n, err := cairn.ParseSize(text)
	number := strings.TrimSpace(text)
	if err != nil || n >= minUnitlessSize || !strings.ContainsAny(number[len(number)-1:], "0123456789.") {
		return n, err
	}
	if n < 10_000 {
		return 0, usagef("size %q: has no unit; did you mean %sGiB?", text, number)
	}
	return 0, usagef("size %q: has no unit; want one, such as 10GiB", text)
}

// parseQuotaSizeLimit parses the size of a quota limit. It rejects a leading "+", because a new
// limit replaces the old one.
func parseQuotaSizeLimit(text string) (int64, error) {
	if strings.HasPrefix(text, "+") {
		return 0, usagef("size %q: want the whole limit, such as 10GiB", text)
	}
	return parseSize(text)
}

// trimErrInvalidSuffix removes the text of cairn.ErrInvalid from an error that will be embedded in
// another message.
func trimErrInvalidSuffix(err error) error {
	if err == nil {
		return nil
	}
	return usagef("%s", strings.TrimSuffix(err.Error(), ": "+cairn.ErrInvalid.Error()))
}

// resolveResizeTarget parses the target size of a resize. When extending, "+2GiB" means the current
// size plus 2GiB.
func (r *runner) resolveResizeTarget(ctx context.Context, share, text string, shrink bool) (int64, error) {
	more, relative := strings.CutPrefix(text, "+")
	if !relative {
		return parseSize(text)
	}
	if shrink {
		return 0, usagef("size %q: want the new size, such as 5GiB", text)
	}
	added, err := parseSize(more)
	if err != nil {
		return 0, err
	}
	resp, err := r.GetShare(ctx, &pb.GetShareRequest{Share: share})
	if err != nil {
		return 0, err
	}
	bytes := resp.GetShare().GetSize() + added
	if err := cairn.CheckSize(bytes); err != nil {
		return 0, fmt.Errorf("%s: %w", shareRef(resp.GetShare()), err)
	}
	return bytes, nil
}

// warnAboutPartialSector warns if ref names a volume, and size ends in a partial sector.
func (r *runner) warnAboutPartialSector(ref string, size int64) {
	name, isVolume := strings.CutPrefix(ref, volumes.withKindPrefix(""))
	if partial := size % cairn.DefaultSectorSize; isVolume && partial != 0 {
		r.notef("%s: warning: its size is not a multiple of %d bytes, so a guest cannot write the last sector; run: %s",
			ref, cairn.DefaultSectorSize, r.suggestCommand("cairn volume extend %s %dB", name, size-partial+cairn.DefaultSectorSize))
	}
}
