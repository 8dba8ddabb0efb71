// The calls of fermyon:spin/sqlite and sampan:sqlite.

package sqlite

import (
	"bytes"
	"database/sql/driver"
	"errors"
	"fmt"
	"math"
	"runtime"
	"syscall"
	"time"
	"unicode/utf8"
	"unsafe"
)

//go:wasmimport fermyon:spin/sqlite@2.0.0 [static]connection.open
func hostOpen(label string, result *syscall.HostResult)

//go:wasmimport sampan:sqlite/streaming@0.1.0 query
func hostQuery(connection uint32, statement string, parameters unsafe.Pointer, count uint32, maxBytes uint64, result *syscall.HostResult)

//go:wasmimport sampan:sqlite/streaming@0.1.0 [method]cursor.next
func hostNext(self uint32, result *syscall.HostResult)

//go:wasmimport sampan:sqlite/streaming@0.1.0 [resource-drop]cursor
func hostCloseCursor(self uint32)

//go:wasmimport fermyon:spin/sqlite@2.0.0 [resource-drop]connection
func hostClose(self uint32)

// The cases of the interface's variant for values.
const (
	integer = iota
	float
	text
	blob
	null
)

// A value is that variant. The payload of a text or a blob is a list.
type value struct {
	tag     uint8
	payload uint64
}

func (v *value) list() *syscall.HostList { return (*syscall.HostList)(unsafe.Pointer(&v.payload)) }

func open(label string) (handle uint32, err error) {
	syscall.CallHost(func(r *syscall.HostResult) {
		if hostOpen(label, r); r.Tag(0) != 0 {
			err = toError(r)
			return
		}
		handle = r.Word(4)
	})
	return handle, err
}

func execute(handle uint32, statement string, arguments []driver.Value) (result *rows, err error) {
	parameters := make([]value, len(arguments))
	// The garbage collector does not follow the addresses in the parameters.
	contents := make([][]byte, len(arguments))
	defer runtime.KeepAlive(contents)
	for at, argument := range arguments {
		if parameters[at], contents[at], err = toValue(argument); err != nil {
			return nil, err
		}
	}
	syscall.CallHost(func(r *syscall.HostResult) {
		hostQuery(handle, statement, unsafe.Pointer(unsafe.SliceData(parameters)), uint32(len(parameters)), math.MaxUint64, r)
		if r.Tag(0) != 0 {
			err = toError(r)
			return
		}
		result = &rows{remaining: toRows(r.List(12)), hasCursor: r.Tag(20) != 0, cursor: r.Word(24)}
		for _, name := range syscall.HostElements[syscall.HostList](r.List(4)) {
			result.columns = append(result.columns, name.String())
		}
	})
	return result, err
}

// nextRows returns no rows at the end of the result.
func nextRows(cursor uint32) (page [][]driver.Value, err error) {
	syscall.CallHost(func(r *syscall.HostResult) {
		if hostNext(cursor, r); r.Tag(0) != 0 {
			err = toError(r)
			return
		}
		page = toRows(r.List(4))
	})
	return page, err
}

func toRows(lists syscall.HostList) (page [][]driver.Value) {
	for _, list := range syscall.HostElements[syscall.HostList](lists) {
		var row []driver.Value
		for _, cell := range syscall.HostElements[value](list) {
			row = append(row, fromValue(cell))
		}
		page = append(page, row)
	}
	return page
}

// toValue also returns the bytes to which the value refers.
func toValue(argument driver.Value) (v value, content []byte, err error) {
	switch argument := argument.(type) {
	case nil:
		return value{tag: null}, nil, nil
	case int64:
		return value{integer, uint64(argument)}, nil, nil
	case float64:
		return value{float, math.Float64bits(argument)}, nil, nil
	case bool:
		if argument {
			return toValue(int64(1))
		}
		return toValue(int64(0))
	case time.Time:
		return toValue(argument.Format(time.RFC3339Nano))
	case string:
		// The host would trap.
		if !utf8.ValidString(argument) {
			return v, nil, errors.New("sqlite: a string is not valid UTF-8")
		}
		v.tag = text
		content = []byte(argument)
	case []byte:
		if argument == nil {
			return toValue(nil)
		}
		v.tag = blob
		content = argument
	default:
		return v, nil, fmt.Errorf("sqlite: unsupported type %T", argument)
	}
	*v.list() = syscall.HostListOf(content)
	return v, content, nil
}

func fromValue(v value) driver.Value {
	switch v.tag {
	case integer:
		return int64(v.payload)
	case float:
		return math.Float64frombits(v.payload)
	case text:
		return v.list().String()
	case blob:
		return bytes.Clone(syscall.HostElements[byte](*v.list()))
	}
	return nil
}

// The node closes a connection whose statement has exceeded the memory limit.
var errInvalidConnection = errors.New("sqlite: invalid connection")

func toError(r *syscall.HostResult) error {
	const invalidConnection = 2
	if r.Tag(4) == invalidConnection {
		return errInvalidConnection
	}
	cases := [...]string{"no such database", "access denied", "invalid connection", "the database is full"}
	if tag := int(r.Tag(4)); tag < len(cases) {
		return errors.New("sqlite: " + cases[tag])
	}
	return errors.New("sqlite: " + r.List(8).String())
}
