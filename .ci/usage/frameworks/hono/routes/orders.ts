// The types move the lines of the compiled file.
interface Order {
  quantity: number;
}

export function placeOrder(quantity: Order["quantity"]): never {
  throw new RangeError(`cannot order ${quantity}`); // THE ERROR
}
