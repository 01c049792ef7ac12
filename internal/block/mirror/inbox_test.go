package mirror

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"
)

func TestInboxJoinsWhatArrivesDuringAWait(t *testing.T) {
	tests := []struct {
		name  string
		kinds []kind
		want  []int
	}{
		{"a snapshot ends the batch", []kind{kindWrite, kindFlush, kindZero, kindSnapshot, kindWrite, kindWrite}, []int{4, 1, 1}},
		{"reading ahead is limited", slices.Repeat([]kind{kindWrite}, maxAheadBatches+1), []int{maxAheadBatches, 1}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			var stream []byte
			for i, k := range tt.kinds {
				stream = (&message{kind: k, payload: []byte{byte(i)}}).appendTo(stream)
			}
			b := inbox{in: bufio.NewReader(bytes.NewReader(stream))}
			b.parcels.Put(&parcel{buf: make([]byte, 0, maxAheadSize)}) // from an earlier large write
			b.readAhead()
			b.reader.Wait()
			var next byte
			for _, want := range tt.want {
				batch, err := b.next()
				if err != nil || len(batch) != want {
					t.Fatalf("a batch has %d messages, %v; want %d", len(batch), err, want)
				}
				for _, m := range batch {
					if m.payload[0] != next {
						t.Fatalf("message %d arrives in place of %d", m.payload[0], next)
					}
					next++
				}
			}
			if _, err := b.next(); !errors.Is(err, io.EOF) {
				t.Errorf("after the last batch: %v", err)
			}
		})
	}
}
