package rest

import (
	"encoding/json"
	"strings"
)

// QueryDict parses a filter that is a JSON object, or a dictionary as Python prints it.
func (r *Request) QueryDict(name string) (map[string]string, error) {
	if r.Query.Get(name) == "" {
		return nil, nil
	}
	var entries map[string]Text
	if err := json.Unmarshal(doubleQuoted(r.Query.Get(name)), &entries); err != nil {
		return nil, BadRequest("%s: want a dictionary such as {'key': 'value'}", name)
	}
	dict := make(map[string]string, len(entries))
	for key, value := range entries {
		dict[key] = string(value)
	}
	return dict, nil
}

// doubleQuoted converts the strings and booleans of a Python literal to JSON.
func doubleQuoted(text string) (out []byte) {
	var quote byte
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case quote == 0 && (c == '\'' || c == '"'):
			quote, out = c, append(out, '"')
		case quote == 0 && (c == 'T' || c == 'F'):
			out = append(out, c+'a'-'A')
		case quote == 0:
			out = append(out, c)
		case c == quote:
			quote, out = 0, append(out, '"')
		case strings.HasPrefix(text[i:], `\'`):
			i, out = i+1, append(out, '\'')
		case c == '\\' && i+1 < len(text):
			i, out = i+1, append(out, c, text[i+1])
		case c == '"':
			out = append(out, '\\', c)
		default:
			out = append(out, c)
		}
	}
	return out
}
