package fsm

import (
	"maps"
	"reflect"
	"slices"

	"github.com/tinylib/msgp/msgp"
)

// appendEncoded appends the msgpack encoding of v to out. Structs are encoded as arrays, without
// field names. Map keys are sorted and integers use their shortest form, so equal values have equal
// bytes.
func (l *layout) appendEncoded(out []byte, v reflect.Value) []byte {
	switch l.kind {
	case kindString:
		return msgp.AppendString(out, v.String())
	case kindBool:
		return msgp.AppendBool(out, v.Bool())
	case kindUint:
		return msgp.AppendUint64(out, v.Uint())
	case kindInt:
		if v.Int() >= 0 {
			return msgp.AppendUint64(out, uint64(v.Int()))
		}
		return msgp.AppendInt64(out, v.Int())
	case kindStruct:
		fields := l.fields[:l.numEncodedFields(v)]
		out = msgp.AppendArrayHeader(out, uint32(len(fields)))
		for _, f := range fields {
			out = f.layout.appendEncoded(out, v.FieldByIndex(f.index))
		}
		return out
	}
	if v.IsNil() {
		return msgp.AppendNil(out)
	}
	switch l.kind {
	case kindPointer:
		return l.element.appendEncoded(out, v.Elem())
	case kindBytes:
		return msgp.AppendBytes(out, v.Bytes())
	case kindMap:
		return appendMap(out, v.Interface().(map[string]string))
	}
	out = msgp.AppendArrayHeader(out, uint32(v.Len()))
	for i := range v.Len() {
		out = l.element.appendEncoded(out, v.Index(i))
	}
	return out
}

func appendMap(out []byte, pairs map[string]string) []byte {
	out = msgp.AppendMapHeader(out, uint32(len(pairs)))
	for _, key := range slices.Sorted(maps.Keys(pairs)) {
		out = msgp.AppendString(msgp.AppendString(out, key), pairs[key])
	}
	return out
}
