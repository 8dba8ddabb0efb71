// Simulates a GPIO chip and an I2C bus behind ioctl(), with the structures of the kernel's own headers.
// The chip's output is wired to its input; the bus has a memory at address 80. Each device is a regular file,
// into which its requests are written.
#include <errno.h>
#include <linux/gpio.h>
#include <linux/i2c-dev.h>
#include <linux/i2c.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

static int level, inverted, events;
static unsigned char memory[256], position;

static int fail(int code) {
    errno = code;
    return -1;
}

static int request_line(int chip, struct gpio_v2_line_request *request) {
    int ends[2];
    __u64 flags = request->config.flags;
    if (request->num_lines != 1 || request->offsets[0] >= 8 || pipe(ends)) return fail(EINVAL);
    lseek(chip, 0, SEEK_END);
    dprintf(chip, "%s %u", request->consumer, request->offsets[0]);
#define SHOW(name) if (flags & GPIO_V2_LINE_FLAG_##name) dprintf(chip, " " #name);
    SHOW(INPUT) SHOW(OUTPUT) SHOW(ACTIVE_LOW) SHOW(EDGE_RISING) SHOW(EDGE_FALLING) SHOW(BIAS_PULL_UP)
    for (unsigned i = 0; i < request->config.num_attrs; i++) {
        struct gpio_v2_line_attribute attribute = request->config.attrs[i].attr;
        if (request->config.attrs[i].mask != 1) continue;
        if (attribute.id == GPIO_V2_LINE_ATTR_ID_DEBOUNCE) dprintf(chip, " debounce=%u", attribute.debounce_period_us);
        if (attribute.id == GPIO_V2_LINE_ATTR_ID_OUTPUT_VALUES) level = attribute.values;
    }
    dprintf(chip, "\n");
    if (flags & GPIO_V2_LINE_FLAG_INPUT) {
        events = ends[1];
        inverted = !!(flags & GPIO_V2_LINE_FLAG_ACTIVE_LOW);
    }
    request->fd = ends[0];
    return 0;
}

static int set_line(struct gpio_v2_line_values *values) {
    level = values->bits & values->mask;
    struct gpio_v2_line_event event = {.timestamp_ns = 12345, .line_seqno = 1};
    event.id = level ^ inverted ? GPIO_V2_LINE_EVENT_RISING_EDGE : GPIO_V2_LINE_EVENT_FALLING_EDGE;
    return write(events, &event, sizeof event) < 0 ? -1 : 0;
}

static int transfer(int bus, struct i2c_rdwr_ioctl_data *data) {
    lseek(bus, 0, SEEK_END);
    for (struct i2c_msg *message = data->msgs; message < data->msgs + data->nmsgs; message++) {
        if (message->addr != 80) return fail(ENXIO);
        dprintf(bus, "%s %u, ", message->flags == I2C_M_RD ? "read" : "write", message->len);
        for (unsigned i = 0; i < message->len; i++) {
            if (message->flags == I2C_M_RD) message->buf[i] = memory[position++];
            else if (i == 0) position = message->buf[i];
            else memory[position++] = message->buf[i];
        }
    }
    dprintf(bus, "stop\n");
    return data->nmsgs;
}

int ioctl(int file, unsigned long request, void *argument) {
    struct gpio_v2_line_values *values = argument;
    switch (request) {
    case GPIO_V2_GET_LINE_IOCTL: return request_line(file, argument);
    case GPIO_V2_LINE_SET_VALUES_IOCTL: return set_line(values);
    case GPIO_V2_LINE_GET_VALUES_IOCTL: values->bits = (level ^ inverted) & values->mask; return 0;
    case I2C_FUNCS: *(unsigned long *)argument = I2C_FUNC_I2C; return 0;
    case I2C_RDWR: return transfer(file, argument);
    default: return syscall(SYS_ioctl, file, request, argument);
    }
}
