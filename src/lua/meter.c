/* The meter, and the functions on strings and numbers that count their work. */

#include "meter.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

_Thread_local Meter lua_meter = {INT64_MAX, -1, 0, false};

void meter_enable(bool enabled) { lua_meter = (Meter){INT64_MAX, -1, 0, enabled}; }

/* `left` turns negative exactly when meter_stop would report more than `steps`. */
void meter_start(uint32_t steps) {
  lua_meter.granted = ((int64_t)steps + 1) * STEP_TICKS - 1;
  lua_meter.left = lua_meter.granted - lua_meter.carried;
}

uint64_t meter_stop(void) {
  if (lua_meter.granted < 0) return 0;
  int64_t ticks = lua_meter.granted - lua_meter.left;
  lua_meter = (Meter){INT64_MAX, -1, ticks % STEP_TICKS, lua_meter.enabled};
  return ticks / STEP_TICKS;
}

_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "hashes must be equal on all replicas");

static uint64_t mix(uint64_t hash) {
  hash *= 0x9e3779b97f4a7c15;
  return hash ^ hash >> 32;
}

/* Hashes all bytes. It need not resist chosen collisions, because those are charged. */
uint32_t meter_hash(const char *text, size_t len) {
  uint64_t hash = mix(len), word;
  meter_bulk(len / TICK_BYTES);
  for (; len >= 8; text += 8, len -= 8) {
    memcpy(&word, text, 8);
    hash = mix(hash ^ word);
  }
  for (word = 0; len > 0; len--) word = word << 8 | (unsigned char)text[len - 1];
  return mix(mix(hash ^ word));
}

/* The order of strcoll in the C locale. It charges for the common prefix. */
int meter_compare(const char *a, size_t a_len, const char *b, size_t b_len) {
  enum { BLOCK = 256 };
  size_t len = a_len < b_len ? a_len : b_len;
  for (; len > BLOCK && memcmp(a, b, BLOCK) == 0; a += BLOCK, b += BLOCK, len -= BLOCK) meter_add(2 * STEP_TICKS);
  int order = memcmp(a, b, len);
  return order ? order : (a_len > b_len) - (a_len < b_len);
}

/* The C library prints and divides a number as an integer with as many bits as its exponent. */
void meter_magnitude(double number) {
  if (isfinite(number) && number != 0) meter_add(2 * abs(ilogb(number)));
}

/* "%.14g". Scripts mostly print integers, which need not pay for sprintf. */
void meter_print(char *out, double number) {
  if (fabs(number) < 1e14 && number == (int64_t)number) {
    char digits[16], *first = digits + sizeof digits;
    uint64_t rest = fabs(number);
    *--first = '\0';
    do *--first = '0' + rest % 10; while (rest /= 10);
    if (signbit(number)) *--first = '-';
    strcpy(out, first);
    meter_add(STEP_TICKS);
  } else {
    sprintf(out, "%.14g", number);
    meter_add(12 * STEP_TICKS);
    meter_magnitude(number);
  }
}

/* Charges for all that strtod and its caller may read, which can be more than they accept. */
double meter_strtod(const char *text, char **end) {
  double number = strtod(text, end);
  if (!lua_meter.enabled) return number;
  size_t accepted = *end - text;
  meter_add(STEP_TICKS + 4 * accepted + 2 * (accepted ? strlen(*end) : strspn(text, " \t\n\v\f\r")));
  if (memchr(text, 'e', accepted) || memchr(text, 'E', accepted)) meter_add(16 * STEP_TICKS);
  return number;
}
