// The program ends when its work is done. The Job fails if it throws.
console.log(`${process.env.GREETING ?? "Hi"} from JavaScript, in a job`);
