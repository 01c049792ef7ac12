package fsm

import (
	"encoding/binary"
	"fmt"

	"github.com/cairn-storage/cairn"
)

// bundleMarker is the first byte of a log entry that contains several commands. It must never be
// used as an op number.
const bundleMarker = 0xff

// Bundle combines two or more encoded commands into one log entry: the byte 0xff, then each
// command's length (4 bytes, big-endian) and bytes. Bundles cannot be nested.
//
// The commands are applied separately and in order, so a rejected command does not affect the
// others. They share the entry's log index, so no View or snapshot shows only some of them.
func Bundle(commands [][]byte) []byte {
	size := 1
	for _, c := range commands {
		size += 4 + len(c)
	}
	entry := append(make([]byte, 0, size), bundleMarker)
	for _, c := range commands {
		entry = binary.BigEndian.AppendUint32(entry, uint32(len(c)))
		entry = append(entry, c...)
	}
	return entry
}

// entryCommand is a decoded command of a log entry, with its metadata.
type entryCommand struct {
	Meta
	Command
}

// decodeEntry decodes a whole log entry, as written by Encode or Bundle, before any of it is
// applied. It returns cairn.ErrCorrupt for malformed bytes.
func decodeEntry(entry []byte) ([]entryCommand, error) {
	if len(entry) == 0 || entry[0] != bundleMarker {
		meta, c, err := Decode(entry)
		return []entryCommand{{meta, c}}, err
	}
	var commands []entryCommand
	for rest := entry[1:]; len(rest) > 0; {
		if len(rest) < 4 || uint64(binary.BigEndian.Uint32(rest)) > uint64(len(rest)-4) {
			return nil, fmt.Errorf("bundle: command %d ends early: %w", len(commands)+1, cairn.ErrCorrupt)
		}
		size := 4 + int(binary.BigEndian.Uint32(rest))
		meta, c, err := decodeBundledCommand(rest[4:size])
		if err != nil {
			return nil, fmt.Errorf("bundle: command %d: %w", len(commands)+1, err)
		}
		commands, rest = append(commands, entryCommand{meta, c}), rest[size:]
	}
	if len(commands) < 2 {
		return nil, fmt.Errorf("bundle: holds fewer than two commands: %w", cairn.ErrCorrupt)
	}
	return commands, nil
}

func decodeBundledCommand(data []byte) (Meta, Command, error) {
	if len(data) > 0 && data[0] == bundleMarker {
		return Meta{}, nil, fmt.Errorf("is a bundle itself: %w", cairn.ErrCorrupt)
	}
	return Decode(data)
}
