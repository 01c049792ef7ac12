package cairn

import (
	"errors"
	"strings"
)

// faultSentinels pairs the codes of failed tasks with errors. The first match counts.
func faultSentinels() []faultError {
	return []faultError{
		{Fault{Code: FaultNoSpace}, ErrNoSpace},
		{Fault{Code: FaultCorrupt}, ErrCorrupt},
		{Fault{Code: FaultDataLoss}, ErrDataLoss},
		{Fault{Code: FaultPrecondition}, ErrPrecondition},
		{Fault{Code: FaultMissing}, ErrNotFound},
		{Fault{Code: FaultForeign}, ErrExists},
		{Fault{Code: FaultUnsupport}, ErrNotSupported},
		{Fault{Code: FaultInUse}, ErrBusy},
	}
}

// FaultOf describes the error that fails a task. It returns the zero Fault for nil.
func FaultOf(err error) Fault {
	if err == nil {
		return Fault{}
	}
	fault := Fault{Code: FaultUnknown, Message: strings.ToValidUTF8(err.Error(), "?")} // it may quote file names
	for _, row := range faultSentinels() {
		if errors.Is(err, row.sentinel) {
			fault.Code, fault.Message = row.Code, strings.TrimSuffix(fault.Message, ": "+row.sentinel.Error())
			break
		}
	}
	return fault
}

// Err is the reverse of FaultOf. A code without a sentinel of its own wraps ErrPrecondition.
func (f Fault) Err() error {
	if f.Healthy() {
		return nil
	}
	for _, row := range faultSentinels() {
		if row.Code == f.Code {
			return faultError{f, row.sentinel}
		}
	}
	return faultError{f, ErrPrecondition}
}

type faultError struct {
	Fault
	sentinel error
}

func (e faultError) Error() string { return e.Message + ": " + e.sentinel.Error() }
func (e faultError) Unwrap() error { return e.sentinel }
