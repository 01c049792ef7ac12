package writelog

import (
	"bytes"
	"testing"
)

func TestEraseRemovesOnlyRetiredRecords(t *testing.T) {
	f := newFixture(t, smallShape(), 18)
	hasValue := func(value byte) bool { return bytes.Contains(f.log.cache, bytes.Repeat([]byte{value}, 64)) }
	for i := range 8 {
		f.must(f.put(1, i, 1))
	}
	f.checkpoint()
	f.must(f.put(2, 0, 1))
	f.flush()
	if !hasValue(1) {
		t.Fatal("the log has no retired data to erase")
	}
	if f.Erase(t.Context()); hasValue(1) {
		t.Error("the retired data remains")
	}
	f.afterPowerFailure(never, func() bool { return true }).expect(2, 1)
	if f.checkpoint(); hasValue(2) {
		t.Error("the data remains that was retired later")
	}
	f.expect(2, 1)
}
