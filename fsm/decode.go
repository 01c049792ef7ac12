package fsm

import (
	"fmt"
	"reflect"

	"github.com/tinylib/msgp/msgp"

	"github.com/cairn-storage/cairn"
)

// decoder reads the output of layout.appendEncoded and stops at the first error. It allocates only
// for values that it has already read, so a corrupt length cannot exhaust memory.
type decoder struct {
	rest     []byte
	err      error
	zeroCopy bool // decoded strings alias the input instead of copying it
}

// readNext reads one value with the given msgp function.
func readNext[T any](d *decoder, read func([]byte) (T, []byte, error)) (value T) {
	if d.err == nil {
		if value, d.rest, d.err = read(d.rest); d.err != nil {
			d.err = fmt.Errorf("%w: %w", cairn.ErrCorrupt, d.err)
		}
	}
	return value
}

// finish returns the first decoding error, or an error if input is left over.
func (d *decoder) finish() error {
	if d.err == nil && len(d.rest) > 0 {
		return wrapf(cairn.ErrCorrupt, "%d bytes too many", len(d.rest))
	}
	return d.err
}

// readValue decodes a value of layout l into v, which must be zero.
func (d *decoder) readValue(l *layout, v reflect.Value) {
	switch l.kind {
	case kindString:
		v.SetString(d.readString())
	case kindBool:
		v.SetBool(readNext(d, msgp.ReadBoolBytes))
	case kindUint:
		v.SetUint(readNext(d, msgp.ReadUint64Bytes))
	case kindInt:
		v.SetInt(readNext(d, msgp.ReadInt64Bytes))
	case kindStruct:
		d.readStruct(l, v)
	default:
		d.readNillable(l, v)
	}
}

func (d *decoder) readString() string {
	text := readNext(d, msgp.ReadStringZC)
	if d.zeroCopy && len(text) > 0 {
		return unsafeString(text)
	}
	return string(text)
}

func (d *decoder) readStruct(l *layout, v reflect.Value) {
	switch n := int(readNext(d, msgp.ReadArrayHeaderBytes)); {
	case d.err != nil:
	case n < l.released:
		d.err = wrapf(cairn.ErrCorrupt, "%s: %d fields, want %d at least", v.Type(), n, l.released)
	case n > len(d.rest):
		d.err = wrapf(cairn.ErrCorrupt, "%s: %d fields in %d bytes", v.Type(), n, len(d.rest))
	case n > len(l.fields):
		d.err = wrapf(cairn.ErrUpgrade, "%s: %d fields, but this version knows %d", v.Type(), n, len(l.fields))
	default:
		for _, f := range l.fields[:n] {
			d.readValue(f.layout, v.FieldByIndex(f.index))
		}
	}
}

// readNillable decodes a pointer, slice or map. It preserves the difference between nil and empty,
// which have different encodings and therefore different digests.
func (d *decoder) readNillable(l *layout, v reflect.Value) {
	if msgp.IsNil(d.rest) {
		d.rest = d.rest[1:]
		return
	}
	switch l.kind {
	case kindPointer:
		v.Set(reflect.New(v.Type().Elem()))
		d.readValue(l.element, v.Elem())
	case kindBytes:
		v.SetBytes(append([]byte{}, readNext(d, msgp.ReadBytesZC)...))
	case kindMap:
		pairs := make(map[string]string)
		for n := readNext(d, msgp.ReadMapHeaderBytes); n > 0 && d.err == nil; n-- {
			key := d.readString()
			pairs[key] = d.readString()
		}
		v.Set(reflect.ValueOf(pairs))
	case kindSlice:
		v.Set(reflect.MakeSlice(v.Type(), 0, 0))
		for i, n := 0, int(readNext(d, msgp.ReadArrayHeaderBytes)); i < n && d.err == nil; i++ {
			v.Grow(1)
			v.SetLen(i + 1)
			d.readValue(l.element, v.Index(i))
		}
	}
}
