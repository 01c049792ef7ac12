package iscsitest

import (
	"encoding/binary"
	"fmt"
)

// Service actions of PERSISTENT RESERVE OUT.
const (
	Reserve           = 1
	Clear             = 3
	PreemptAndAbort   = 5
	RegisterIgnoreKey = 6
)

// RegistrantsOnly is the reservation type "write exclusive, registrants only".
const RegistrantsOnly = 5

// PersistentReserveOut changes the disk's registrations or its reservation. newKey is the key to
// register or to preempt.
func (s *Session) PersistentReserveOut(action, reservationType byte, key, newKey uint64) error {
	parameters := make([]byte, 24)
	binary.BigEndian.PutUint64(parameters, key)
	binary.BigEndian.PutUint64(parameters[8:], newKey)
	status, _, err := s.executeSCSI([]byte{0: 0x5f, 1: action, 2: reservationType, 8: 24}, parameters, 0)
	if err == nil && status != StatusGood {
		err = fmt.Errorf("persistent reserve out, action %d: status %#x", action, status)
	}
	return err
}

// Reservation returns the type of the disk's reservation, or 0 if it has none.
func (s *Session) Reservation() (byte, error) {
	const readReservation, size = 1, 24
	status, in, err := s.executeSCSI([]byte{0: 0x5e, 1: readReservation, 8: size}, nil, size)
	if err == nil && status != StatusGood {
		err = fmt.Errorf("read reservation: status %#x", status)
	}
	if err != nil || len(in) < size {
		return 0, err
	}
	return in[21] & 0x0f, nil
}
