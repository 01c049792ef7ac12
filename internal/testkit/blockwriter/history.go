package blockwriter

import (
	"bytes"
	"fmt"
)

// BlockSize is the size of each write.
const BlockSize = 4096

// History has the number of acknowledged changes of each block. That number determines the block's
// content.
type History map[int64]int

// isTrim reports whether a block has only zeros after this number of changes.
func isTrim(block int64, version int) bool { return version == 0 || (block+int64(version))%8 == 0 }

func content(block int64, version int) []byte {
	if isTrim(block, version) {
		return make([]byte, BlockSize)
	}
	return bytes.Repeat(fmt.Appendf(nil, "block %8d, version %8d", block, version), BlockSize/32)
}

// checkBlock returns an error unless data is one of the block's versions from oldest to newest.
func checkBlock(data []byte, block int64, oldest, newest int) error {
	for version := oldest; version <= newest; version++ {
		if bytes.Equal(data, content(block, version)) {
			return nil
		}
	}
	return fmt.Errorf("mismatch: block %d starts with %q, want a version from %d to %d", block, data[:32], oldest, newest)
}

// Check returns an error unless the image of a volume has all changes of h, and none that came
// after those of later.
func (h History) Check(image []byte, later History) error {
	for block := range h {
		if (block+1)*BlockSize > int64(len(image)) {
			return fmt.Errorf("mismatch: an image of %d bytes lacks block %d", len(image), block)
		}
	}
	for block := range int64(len(image) / BlockSize) {
		if err := checkBlock(image[block*BlockSize:][:BlockSize], block, h[block], later[block]); err != nil {
			return err
		}
	}
	return nil
}
