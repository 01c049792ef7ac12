package traffic

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/model"
)

// TestOnlyDefiniteErrorsCountAsRejections checks that only errors that guarantee no effect count as
// rejections, and that unexpected errors are recorded.
func TestOnlyDefiniteErrorsCountAsRejections(t *testing.T) {
	for _, test := range []struct {
		name    string
		err     error
		outcome model.Outcome
		refusal string
		odd     int
	}{
		{"done", nil, model.Known, "", 0},
		{"refused", fmt.Errorf("share a: %w", cairn.ErrNotFound), model.Known, "not found", 0},
		{"nothing was changed", fmt.Errorf("no leader: %w", cairn.ErrUnavailable), model.Known, "unavailable", 0},
		{"unknown outcome", fmt.Errorf("leadership lost: %w", cairn.ErrUnknownOutcome), model.Unknown, "", 0},
		{"timeout", fmt.Errorf("a call: %w", cairn.ErrTimeout), model.Unknown, "", 0},
		{"interrupted", context.Canceled, model.Unknown, "", 0},
		{"succeeded, then deleted", fmt.Errorf("type a: the request was carried out, and it is gone since: %w", cairn.ErrNotFound), model.Unknown, "", 0},
		{"error without a sentinel", errors.New("index out of range"), model.Unknown, "", 1},
		{"unexpected sentinel", fmt.Errorf("a row: %w", cairn.ErrCorrupt), model.Unknown, "", 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := NewRecord()
			op := r.runAndRecordOperation(t.Context(), model.Operation{Kind: model.Get}, func(context.Context) (model.Output, error) { return model.Output{ID: "x"}, test.err })
			if op.Outcome != test.outcome || op.Output.Refusal != test.refusal || (op.Output.ID == "x") != (test.err == nil) || len(r.UnexpectedErrors()) != test.odd {
				t.Errorf("%+v, unexpected errors %v", op, r.UnexpectedErrors())
			}
			if h := r.History(); len(h.Operations) != 1 || h.Operations[0].Return < h.Operations[0].Call {
				t.Errorf("recorded: %+v", h.Operations)
			}
		})
	}
}

// TestVolumeScanSkipsTornRecords checks that RecordsOn ignores torn records and unrelated data.
func TestVolumeScanSkipsTornRecords(t *testing.T) {
	disk := make([]byte, 4*blockSize)
	copy(disk, encodeRecordBlock("record-0", []byte("first")))
	copy(disk[blockSize:], encodeRecordBlock("record-1", bytes.Repeat([]byte("x"), 4000)))
	copy(disk[2*blockSize:], encodeRecordBlock("record-2", bytes.Repeat([]byte("y"), 4000))[:2048]) // torn record
	copy(disk[3*blockSize:], "CRN1 and something else")
	found := RecordsOn(disk)
	if len(found) != 2 || string(found["record-0"]) != "first" || len(found["record-1"]) != 4000 {
		t.Errorf("found %d records: %q", len(found), found["record-0"])
	}
}
